# `h` ranks first for two copies, but has no room for a new snapshot. Only `p` has the key, so `h`
# cannot tell what it lacks. It must leave its place to `o`, and try again only now and then.
. "$here/../backup/scenarios/copies.sh"
export KEEPFS_GRACE=1h
for host in h o p; do
    end $host
    mount -m -t tmpfs -o size=100M,mode=700 none $host.data/backup
    begin $host
done
node vault 'stream copies=2 key=host' p
store_random vault content >/dev/null
echo h >$nodes/vault/host
soon is_ok vault h
soon is_ok vault p
soon is_ok vault $KEEPFS_BUCKET

# The sizes that the replicas have published are now out of date.
mount -o remount,size=2M h.data/backup
head -c 4M /dev/urandom | backup store vault >/dev/null
is_handed_over() { is_ok vault o && [ "$(state vault h)" = elsewhere ]; }
soon is_handed_over
soon is_ok vault $KEEPFS_BUCKET

began=$SECONDS
for _ in {1..12}; do
    catch_up_all
    sleep 0.3
    at=h.data state vault h
done >states
tries=$(uniq states | grep -cvx elsewhere || :)
((tries <= 1 + (SECONDS - began) / 30)) || fail "h took its place back $tries times: $(<states)"

mount -o remount,size=100M h.data/backup
soon is_ok vault h
soon is_ok vault $KEEPFS_BUCKET
