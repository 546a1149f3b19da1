# An archive gets one file with each call, as from a database. One interrupted copy does not stop it.
. "$here/../backup/scenarios/stored_scripts.sh"
directories commits stores own
seq 5000 >segment
on=h

: later calls succeed and are restored, while the status names the cut file
by_commits() { sh -c 'cp segment $0/backup/$1 && echo >$0/commit' h/backup/node/commits $1; }
by_stores() { keepfs backup store stores --add --at h -- cp segment h/backup/node/stores/backup/$1 2>said; }
cut_commits() { sh -c 'cat half missing >h/backup/node/commits/backup/$0' $1; }
cut_stores() { adding stores "cp $work/half $1; kill -9 \$\$"; }
for name in commits stores; do
    by_$name 1
    never cut_$name early 2>/dev/null
    stored $name
    by_$name 2
    # This call does not wait for the snapshot of the failure.
    never cut_$name late 2>/dev/null
    for file in 3 4; do by_$name $file; done

    restore $name
    for file in 1 2 3 4; do cmp segment back/$file; done
    for file in early late; do grep -qw $file restore.out; done
    soon has_health failed $name
    backup status $name --verbose >status || :
    grep -qwE 'early|late' status

    # A caller that has written nothing learns of the open failure.
    fails_with 'Input/output error' sh -c "/bin/echo >h/backup/node/$name/commit"
    for file in early late; do by_$name $file; done
    soon has_health ok $name
done

: another host removes a cut file before its snapshot, and the next call stores it
never cut_commits 6 2>/dev/null
rm $nodes/commits/backup/6
by_commits 6
backup restore commits:/6 - 2>/dev/null | cmp - segment

: the failure of one of its own programs fails the commit of a script, also after a snapshot
by_itself own 'echo 1 >a; echo >../commit'
for between in : pause; do
    fails_with 'Input/output error' by_itself own "broken >a; $between; echo 2 >b; echo >../commit"
    equal "$(restored own | cut -d ' ' -f 1)" a:1
    by_itself own 'echo 1 | tee a >b; echo >../commit'
done

: a clean-up is a loss unless the size check is off, whichever host makes it
for on in h o; do
    directories checked-$on unchecked-$on
    echo "stream keep='last 3'" >$nodes/checked-$on/strategy
    echo "stream keep='last 3' size_check=no" >$nodes/unchecked-$on/strategy
    for name in checked-$on unchecked-$on; do
        by_itself $name 'seq 90000 >1; echo 2 >2; echo >../commit'
        rm $on/backup/node/$name/backup/1
    done
done
for on in h o; do
    soon has_states checked-$on 'complete suspect'
    soon prints 'has shrunk' backup status checked-$on --verbose
    soon has_states unchecked-$on 'complete complete'
    equal "$(restored unchecked-$on)" 2:2
    soon has_health ok unchecked-$on
done
backup accept checked-o >/dev/null
equal "$(restored checked-o)" 2:2

: the same holds for a single stream
node single "stream keep='last 3' size_check=no"
for lines in 90000 1; do backup store single -- seq $lines >/dev/null; done
equal "$(states single)" 'complete complete'
soon has_health ok single

: a file that no snapshot has is told from all other errors
code_of() { "$@" &>/dev/null && echo 0 || echo $?; }
absent=$(code_of backup restore commits:/5 file)
others="0 $(code_of backup restore typo:/1 file) $(code_of backup restore commits:/1 half/file)"
lose o
others+=" $(code_of backup restore commits:/1 file)"
[[ " $others " != *" $absent "* ]] || fail "a missing file gives $absent, and the others $others"
