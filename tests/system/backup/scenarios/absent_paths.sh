# A restore exits with 66 only if it knows that no snapshot has the path.
. "$here/../backup/scenarios/common.sh"
# Asserts that `keepfs backup restore` with the further arguments exits with $1.
exits() {
    local code=0
    rm -rf back
    keepfs backup restore "${@:2}" >restore.log 2>&1 || code=$?
    equal "$code for ${*:2}" "$1 for ${*:2}"
}
newest() { backup list wal --json | jq -r '.[-1].snapshot'; }

token=$(keepfs token --role mount --at o.data)
keepfs mount --state g.data "$token" "$work/g" --name g >g.log 2>&1 &
pid[g]=$!
soon is_ready g
mkdir src
for name in one two cut; do head -c 20000 /dev/urandom >src/$name; done

: a node that is unknown or has no snapshot says nothing about a path
exits 1 wal:/two back --at o
node wal 'stream expand=tar'
exits 1 wal:/two back --at o

: each way to the cluster has the code
tar cf $nodes/wal/backup -C src one
first=$(newest)
token=$(keepfs token --role mount --at o.data)
for site in '--at o' '--at h.data' '--at g' "--cluster $token --state client --name client"; do
    exits 0 wal:/one back $site
    exits 66 wal:/two back $site
    grep -q 'no complete snapshot of wal has /two' restore.log
    never test -e back
done
for form in - 'back --dry-run' 'back --in-place'; do exits 66 wal:/two $form --at o; done

: other mistakes do not
exits 1 wal@00000000:/two back --at o
exits 1 wal:dump back --at o
exits 1 wal:/ back --include two --at o
exits 1 wal:/two - --dry-run --at o

: only the selected snapshots count, and a suspect one is among them
tar cf $nodes/wal/backup -C src one two
exits 0 wal:/two back --at o
exits 66 "wal@$first:/two" back --at o
never tar cf $nodes/wal/backup -C src one two cut missing 2>/dev/null
soon prints suspect backup list wal
exits 1 wal:/cut back --at o
exits 66 wal:/three back --at o

: a replica that is cut off may lack a snapshot
cut_off
exits 1 wal:/three back --at h.data
grep -q 'no complete snapshot of wal has /three' restore.log
signal_others CONT
for host in h o p; do soon is_ready $host; done
exits 66 wal:/three back --at h.data

: a suspect snapshot that cannot be read may have the path
suspect=$(newest)
for host in h o p; do soon compgen -G "$host.data/backup/node/wal/snapshots/${suspect##*-}*"; done
rm {h,o,p}.data/backup/node/wal/snapshots/"${suspect##*-}"*
exits 1 wal:/three back --at o

: a daemon that is away says nothing
crash
exits 1 "wal@$first:/two" back --at h.data
