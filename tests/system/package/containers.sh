# Runs the commands of docs/guides/containers.md, and checks their containers. It follows the prelude
# of `run_in_namespace`. $sources is the checkout, and $debian is a clean root.
exec >&2

# Prints the guide's Nth block of commands, with this test's mount and address.
guide() {
    awk -v wanted="$1" '/^```/ { inside = /^```sh/ && ++count == wanted; next } inside' \
        "$sources/docs/guides/containers.md" |
        sed "s,/keep/,$PWD/k/,g; s/--advertise/--listen $replica &/; s/10.0.0.1:7411/$replica/g"
}

: podman keeps everything in memory, has no network of its own, and pulls nothing
mkdir storage
for directory in storage /var/lib /var/tmp; do mount -t tmpfs none $directory; done
cat > containers.conf <<END
[containers]
netns = "host"
log_driver = "k8s-file"
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
pull_policy = "never"
[network]
network_config_dir = "$PWD/storage/networks"
END
printf '%s\n' [storage] 'driver = "overlay"' "graphroot = '$PWD/storage/images'" \
    "runroot = '$PWD/storage/run'" > storage.conf
export CONTAINERS_CONF=$PWD/containers.conf CONTAINERS_STORAGE_CONF=$PWD/storage.conf
trap 'podman logs web1 || true; podman rm --all --force --time 0' EXIT
tar -c -C "$debian" --exclude ./usr/share --exclude ./var . |
    podman import --quiet - docker.io/library/debian:12-slim
PATH=${keepfs%/*}:$PATH
ln -s "$sources/examples" .

: a volume takes writes and locks, and both outlast a restart of the daemon
export KEEPFS_OP_TIMEOUT=60s KEEPFS_SESSION_TIMEOUT=120s
up env KEEPFS_PERSISTENT_MOUNT=true
daemon=$!
eval "$(guide 1)"
grep -x done k/app/state

podman run -d --name app -v ./k/app:/app -w /app debian:12-slim flock job.lck sh -ec \
    'exec > log; echo before; until [ -e finish ]; do sleep 0.1; done; echo after'
wait_until grep before k/app/log
kill $daemon
wait $daemon
up env KEEPFS_PERSISTENT_MOUNT=true
flock -n -E 0 k/app/job.lck false
touch k/app/finish
[ "$(podman wait app)" = 0 ]
[ "$(xargs < k/app/log)" = 'before after' ]
keepfs stop k
mv data host-data

: a replica without privileges serves a client on the host, and stops in order
eval "$(guide 2)"
wait_until podman exec web1 keepfs status /data
token=$(podman exec web1 keepfs token --role mount --at /data)
echo kept | keepfs put --cluster "$token" --state client /file
[ "$(stat -c %u data/identity)" = 7411 ]
podman stop --time 60 web1
[ "$(podman wait web1)" = 0 ]
podman rm web1

: a container with the right to mount finds the same data
podman run -d --name web1 --user 0 --device /dev/fuse --cap-add SYS_ADMIN \
    --security-opt apparmor=unconfined -v ./data:/data -v ./keepfs.key:/run/secrets/keepfs.key:ro \
    keepfs serve --name web1 --listen "$replica" --mount /keep
wait_until podman exec web1 grep kept /keep/file
