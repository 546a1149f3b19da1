# Uses a running cluster as a script of a release would, and saves what it gets under $out.
#
# A file's name is its section in released/*.txt, and its extension says how it is parsed.
# Given: replica a (mount $a, data $data) and b (no mount), an observer's mount $observer, a held
# lock on $a/file with a waiter, a lock ticket, a ZooKeeper client with /parent/child, an unused
# address $spare, and $golden, a data directory with a tree snapshot.

cd "$scratch"
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
until_true() { until "$@" >/dev/null 2>&1; do sleep 0.05; done; }
# Saves the output of `keepfs ARGUMENTS --json` as NAME. Exit code 1 is a finding, with output.
json() { "$keepfs" "${@:2}" --json >>"$out/$1 --json.json" || [ $? = 1 ]; }
daemon() { json "$@" --at "$data"; }
# A command that saves the names of the KEEPFS_* variables that it was given.
variables() { echo "env | grep -o '^KEEPFS_[A-Z_]*' >'$out/variables of $1.names'"; }
has_members() { [ "$(grep -c '"learner": false' "$a/.keepfs/status.json")" = "$1" ]; }
until_true has_members 2

# Commands that run a command. They also read KEEPFS_MOUNT, KEEPFS_CLUSTER and KEEPFS_CONFIG.
"$keepfs" lock "$a/other" -- sh -c "$(variables lock)"
KEEPFS_MOUNT=$a "$keepfs" elect leader -- sh -c "$(variables elect)"
KEEPFS_MOUNT=$scratch "$keepfs" elect leader -- true 2>error && false
grep -qF "$scratch" error
"$keepfs" watch --initial "$a/file" -- sh -c "$(variables watch)" >/dev/null 2>&1 &
until_true test -s "$out/variables of watch.names"
kill $!
"$keepfs" watch --initial --json "$a/file" >"$out/watch --json.json" 2>/dev/null &
until_true test -s "$out/watch --json.json"
kill $!
token=$("$keepfs" token --at "$data" --role mount --name client)
KEEPFS_CLUSTER=$token json ls ls --name client --state client /
echo 'no_such_setting = 1' >settings.toml
KEEPFS_CONFIG=settings.toml "$keepfs" serve --check 2>error && false
grep -q no_such_setting error
(exec -a mount.keepfs "$keepfs" -f -o remount,ro "$data" "$a")

# Every key of a strategy.
while read -r setting; do
    echo "$setting" >"$a/backup/strategy/key-${setting%% *}"
done <<<"$strategy_keys"
"$keepfs" backup check --at "$data" >&2

# Backup nodes: good backups, a failed backup, a missing strategy, a missing path, a failed drill.
mkdir files "$a"/backup/node/{web,hooks,broken,partial,rejected}
echo text >files/file
ln -s file files/link
cat >"$a/backup/strategy/files" <<END
path = $scratch/files
period = 1mo at 02:00
keep = last 1
before = $(variables before)
after = $(variables after)
check = $(variables check)
END
cat >"$a/backup/strategy/failing" <<END
command = false
failed = $(variables failed)
alarm = 1s
notify = $(variables notify)
END
echo files >"$a/backup/node/web/strategy"
echo failing >"$a/backup/node/hooks/strategy"
echo key-path >"$a/backup/node/broken/strategy"
rm "$a/backup/strategy/key-path"
echo "key-copies path=$scratch/files path=$scratch/absent" >"$a/backup/node/partial/strategy"
echo "key-copies path=$scratch/files check=false" >"$a/backup/node/rejected/strategy"
for node in web web hooks partial rejected; do
    daemon 'backup run' backup run $node
done
daemon 'backup drill' backup drill web
daemon 'backup drill' backup drill rejected
daemon 'backup verify' backup verify web
suspect=partial@$(ls "$a/backup/node/partial/snapshots")
daemon 'backup verify' backup verify "$suspect"
daemon 'backup restore' backup restore "$suspect" restored-suspect
snapshot=$(readlink "$a/backup/node/web/snapshots/latest")
daemon 'backup hold' backup hold "web@$snapshot"
daemon 'backup prune' backup prune web --dry-run
daemon 'backup prune' backup prune web
daemon 'backup ls' backup ls "web:$scratch/files"
daemon 'backup restore' backup restore "web:$scratch/files" restored
daemon 'backup list' backup list
# The manifests are written beside the repository every few seconds.
rebuilds() { "$keepfs" backup rebuild-catalog --json --at "$data" | grep -c '"fate"'; }
until_true rebuilds
daemon 'backup rebuild-catalog' backup rebuild-catalog
daemon 'backup restic' backup key restic web
daemon 'backup password' backup key password web --rotate
daemon 'backup recovery-key' backup key recovery-key web
until_true test -s "$out/variables of notify.names"
until_true grep -q '^alarm = ' "$a/backup/node/hooks/status"
until_true grep -q '^problem = ' "$a/backup/node/broken/status"
until_true grep -q '^copies = a=ok b=ok' "$a/backup/node/web/status"
until_true grep -q '^last drill = ' "$a/backup/node/web/status"
until_true grep -q '^drill failed = ' "$a/backup/node/rejected/status"
until_true grep -q '^keepfs_backup_copies_lacking{' "$a/.keepfs/metrics"
until_true grep -q . "$a/backup/alarms"
until_true grep -q . "$observer/backup/alarms"
daemon 'backup status' backup status
daemon 'backup matrix' backup matrix
daemon 'backup check' backup check
cat "$a/backup/node/web/snapshots/latest/manifest" >"$out/manifest.json"
ls "$a/backup" >"$out/files of backup.names"
ls "$a/backup/node/web" >"$out/files of a backup node.names"
ls "$a/backup/node/web/snapshots/latest/" >"$out/files of a snapshot.names"

# Differences between snapshots, and the commands that change a node.
daemon 'backup run' backup run web
replaced=$(readlink "$a/backup/node/web/snapshots/latest")
echo longer text >files/file
daemon 'backup run' backup run web
newest=$(readlink "$a/backup/node/web/snapshots/latest")
daemon 'backup diff' backup diff "web@$snapshot" "web@$newest"
daemon 'backup find' backup find web file link
daemon 'backup restore --dry-run' backup restore "web@$snapshot:$scratch/files" --in-place --dry-run
daemon 'backup forget' backup forget "web@$replaced" --dry-run
daemon 'backup pause' backup pause web
daemon 'backup resume' backup resume web
daemon 'backup login' backup key login web
# A refused edit gives the second schedule a fault to report.
"$keepfs" backup schedule --node scheduled "$scratch/files" --at "$data" >&2
echo nonsense >"$a/backup/node/scheduled/strategy" || :
until_true grep -q scheduled "$a/backup/strategy/.errors"
daemon 'backup schedule' backup schedule --node scheduled "$scratch/files"
mkdir "$a/backup/node/stored"
echo dump >dump
daemon 'backup store' backup store stored <dump
daemon 'backup delete' backup delete stored

# Files, their history, and saved trees.
json mkdir mkdir "$a/app"
echo one | tee "$a/app/old" >"$a/app/removed"
json mv mv "$a/app/old" "$a/app/conf"
echo two >"$a/app/conf"
printf '\0' >"$a/app/binary"
ln -s conf "$a/app/link"
setfattr -n user.note -v text "$a/app/conf"
json rm rm "$a/app/removed"
json undo undo "$a/app/removed"
json publish publish files "$a/published"
json history history --recursive --diff "$a/app"
daemon 'tree save' tree save --path "$a/app" saved.tree
json 'tree restore' tree restore saved.tree "$a/copy" --path /app
"$keepfs" once job --per 1d --at "$a" -- true

. "$(dirname "${BASH_SOURCE[0]}")/routes.sh"

# A refused write, so that the status names a limit.
truncate -s 1G "$a/large" 2>/dev/null && false
for role in replica observer; do
    [ $role = replica ] && mount=$a || mount=$observer
    ls "$mount/.keepfs" >"$out/files of .keepfs on $role.names"
    cat "$mount/.keepfs/metrics" >"$out/metrics on $role.metrics"
    for file in status sessions locks limits; do
        cat "$mount/.keepfs/$file.json" >"$out/$file.json on $role.json"
    done
done
json status status "$a"
json 'status of nothing' status "$scratch/nothing"
json ls ls "$a"
json inspect debug inspect "$data"
cp -r "$golden" stopped
json inspect debug inspect stopped
rm -r stopped/log && touch stopped/log
json inspect debug inspect stopped
json bench debug bench --each 10ms --watch "$observer" "$a"
json 'bench locks' debug bench locks --each 10ms "$a"
daemon sessions sessions
daemon locks locks
daemon limits limits
json 'limits DIR' limits "$a/services"
json role role "$a/semaphore"
daemon token token --role mount --read /app
daemon 'token list' token list
daemon 'member list' member list
daemon 'member add' member add c "$spare"
json doctor doctor "$a"
daemon 'member replace' member replace c --force
daemon 'member add' member add d "$spare"
daemon 'member remove' member remove d
daemon 'member transfer' member transfer b
