# Each hard link to a file of failed work shows the last good version of its own path, however the
# names sort. The name $LINK is the link.
. "$here/../backup/scenarios/stored_scripts.sh"
directories dated in_place private joined linked moved opened replaced suspect shrunk retried abandoned
flag=--add

# Runs the good script $2 and the failing script $3 on node $1, and then another good one.
play() {
    store $1 "$2" 2>/dev/null
    never store $1 "$3; exit 1" 2>/dev/null
    store $1 'echo 1 >other' 2>/dev/null
}
# Asserts that keepfs and restic restore the further arguments and `other` from node $1.
gives() {
    local expected=$(printf '%s\n' "${@:2}" other:1 | sort | xargs)
    equal "$1: $(restored $1)" "$1: $expected"

    rm -rf by_restic
    RESTIC_PASSWORD=$(backup key password $1) \
        restic -r o.data/backup/node/$1 --no-cache --no-lock -q restore latest -t by_restic
    equal "$1: $(cd by_restic/files; grep -rH '' * | sort | xargs)" "$1: $expected"
}
are_linked() { test back/$1 -ef back/$2; }

play dated "echo old >db1; ln db1 $LINK" "echo cut >db2; ln -f db2 $LINK; ln db2 db3"
gives dated db1:old db2:cut db3:cut $LINK:old
grep -q "$LINK is its last good version" restore.out
grep -q 'db2 may be incomplete' restore.out
are_linked db2 db3

# The stand-in outlasts later snapshots, a prune, and the other names.
store dated 'rm db1' 2>/dev/null
echo "stream keep='last 1'" >$nodes/dated/strategy
backup prune dated >/dev/null
store dated 'rm db2 db3' 2>/dev/null
gives dated $LINK:old

play in_place 'echo old >db' "echo cut >db; ln db $LINK"
gives in_place db:old $LINK:cut
store in_place 'rm db' 2>/dev/null
gives in_place $LINK:cut

play private "mkdir -m 700 db; mkdir $LINK; echo secret >db/f" "echo cut >db/f; ln db/f $LINK/f"
gives private db/f:secret $LINK/f:cut

play joined "echo one >db; echo two >$LINK" "echo cut >db; ln -f db $LINK"
gives joined db:one $LINK:two
store joined "echo new >$LINK" 2>/dev/null
gives joined db:new $LINK:new
are_linked db $LINK
soon has_health ok joined

play linked "echo old >db; ln db $LINK" 'echo cut >db'
gives linked db:old $LINK:old
are_linked db $LINK

# Names that are all new get no old data, nor does a name whose owner may not have it.
play moved "mkdir -m 700 db; mkdir $LINK; echo secret | tee db/f >db/h" \
    "echo cut | tee db/f >db/h; mv db/f db/g; ln db/g $LINK/f; chown 1001 db/h; ln db/h $LINK/h"
gives moved db/g:cut db/h:cut $LINK/f:cut $LINK/h:cut

# A failing program only opens the file, while another script makes a good snapshot.
play opened 'echo old >db' "echo cut >db; ln db $LINK"
by_itself opened "exec 3>other; echo 1 >&3; touch $work/held; $until_go; exec 3>&-; echo >../commit" &
soon test -e held
never setsid -w bash -c "cat missing >>$nodes/opened/backup/db" 2>/dev/null
touch go
wait $!
rm go
has_states opened 'complete suspect complete complete'
gives opened db:old $LINK:cut

# A stand-in keeps its mode only below directories like those that have protected it.
play replaced 'mkdir -m 700 db same; mkdir open; echo secret | tee {db,open}/f >same/f' \
    'chmod 700 open; echo cut | tee tmp open/f >same/f'
store replaced 'mv db kept; mkdir db; chown 1001 db; mv tmp db/f' 2>/dev/null
gives replaced db/f:secret kept/f:secret open/f:secret same/f:secret
equal "$(stat -c '%a %u' back/{db,open,same}/f | xargs)" '600 0 644 0 644 0'

# The good versions are only in a suspect snapshot, which more of those and a prune follow.
echo "stream keep='last 1'" >$nodes/suspect/strategy
store suspect 'echo 1 >other; echo older >plain' 2>/dev/null
never store suspect 'echo cut >tmp; exit 1' 2>/dev/null
by_itself suspect "rm tmp; echo one >db; ln db $LINK; echo two | tee dump >plain"
has_states suspect 'complete suspect suspect'
never store suspect "echo cut | tee db plain >dump; ln dump $LINK.2; exit 1" 2>/dev/null
for _ in {1..9}; do never store suspect false 2>/dev/null; done
backup prune suspect >/dev/null
store suspect 'echo 1 >other' 2>/dev/null
gives suspect db:one $LINK:one dump:two $LINK.2:cut plain:older

# A version that the check of the size has refused is no good one.
echo "stream keep='last 5'" >$nodes/shrunk/strategy
store shrunk 'head -c 1M /dev/zero >db; echo old >roles' 2>/dev/null
never store shrunk 'echo cut >tmp; exit 1' 2>/dev/null
by_itself shrunk ': >db >roles'
never store shrunk 'echo cut | tee roles >db; exit 1' 2>/dev/null
store shrunk 'head -c 1M /dev/zero >other' 2>/dev/null
restore shrunk
has_states shrunk 'complete suspect suspect suspect complete'
cmp back/db back/other
holds back/roles old

# A retry ends the failure, although its link has another name.
by_itself retried 'echo old >db'
by_itself retried "broken >db; ln db $LINK.1"
soon has_health failed retried
by_itself retried "rm db $LINK.1; echo new >db; ln db $LINK.2; echo 1 >other"
gives retried db:new $LINK.2:new
soon has_health ok retried

# A new name of a file whose host has gone away is left out.
store abandoned "mkdir -m 700 db; mkdir $LINK; echo secret >db/f" 2>/dev/null
begin abandoned "echo cut >db/f; ln db/f $LINK/f; touch $work/written; $until_go"
soon test -e written
crash
soon queued /backup/node/abandoned 0
on=o store abandoned 'echo 1 >other' 2>/dev/null
gives abandoned db/f:secret
on=o store abandoned 'rm db/f' 2>/dev/null
gives abandoned
grep -q "$LINK/f is left out" restore.out
