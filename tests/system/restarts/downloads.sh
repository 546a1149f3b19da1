# Host `s` has a scope and `w` the whole tree. Their links need 13 s for 4 MB, twice a lease.
. "$here/fleet.sh"
mkdir -p o/{config,jobs,stage/small}
fill() { mkdir "$1"; for n in 1 2 3 4; do head -c 1000000 /dev/urandom >"$1/$n"; done; }
fill o/config/first
echo small >o/stage/small/f

observe_from_afar s "$(issue --read /config --write /jobs)"
observe_from_afar w "$(issue)"
start_jobs s
start_jobs w
echo 300000 | tee s.rate >w.rate

# What a host is sent does not grow with its scope.
costs_little() {
    local before=$(bytes s.down)
    "$@"
    soon is_current s
    sync s/config
    (($(bytes s.down) - before < 200000)) || fail "$*: $(($(bytes s.down) - before)) bytes"
    diff -r o/config s/config
}
costs_little restart_replica "$(followed s)"
costs_little mv o/stage/small o/config
costs_little mv o/config/small o/stage
check_jobs

# Both hosts change their replica while much is new: to one as an image, to the other as entries.
has_all() { is_current "$1" && diff -r o/config "$1/config"; }
replicas=$({ followed s; followed w; } | sort -u)
fill o/stage/second
mv o/stage/second o/config
for replica in $replicas; do restart_replica "$replica"; done
soon has_all s
soon has_all w
check_jobs

# One patch that takes longer than a session's timeout. A read waits for it.
fill third
keepfs publish third o/config/third >/dev/null
diff -r third s/config/third
soon has_all s
soon has_all w
check_jobs
never grep -h 'is stuck' s.log w.log
never grep offline s.log
