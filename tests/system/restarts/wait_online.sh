# With --wait-online, a job waits out each kind of outage, and nothing else.
exits() { local code=0; "${@:2}" || code=$?; equal "${*:2}: $code" "${*:2}: $1"; }
remote=(--cluster "$(keepfs token --role mount --at o.data)" --state remote --name remote)
mkdir h/directory
exits 77 keepfs lock --wait-online h/directory true
exits 77 keepfs lock --wait-online local.lck true
exits 77 keepfs lock --wait-online --cluster 127.0.0.1:7002 --state none /x true
exits 77 keepfs lock --wait-online h/x sh -c 'echo ran >>ran; exit 77'
holds ran ran
exits 77 keepfs lock --wait-online --cluster "${remote[1]::-10}0000000000" --state none /x true
exits 75 flock o/x keepfs lock --wait-online -n h/x true
keepfs lock --wait-online "${remote[@]}" /x true

for limit in never 1h 3s; do keepfs once --at h $limit --per 1s --overdue $limit -q true; done
keepfs once --at h default --per 1s --overdue never -q true
keepfs once --at h default --per 1s -q true
warns() { (keepfs status o || :) | grep -e "$1"; }
soon warns 'job 3s has not started for 3'
soon warns 'job default has not started for two periods'
soon warns --overdue
never warns 'job \(never\|1h\)'

jobs=()
waits() { keepfs $2 --wait-online "${@:3}" touch $1.ran 2>$1.log & jobs+=($!); }
end_others
soon grep '^quorum: *no' h/.keepfs/status
waits file lock h/new.lck
waits ticket lock --slots 2 h/lock/new
waits once once --at h new --per 1200months
waits remote lock "${remote[@]}" /x
exits 77 keepfs lock --wait-online -w 1 h/x touch late
exits 77 keepfs once --wait-online --at h late --per 1s touch late
soon grep 'waiting for the cluster' remote.log
start_others
for job in "${jobs[@]}"; do wait $job; done

kill -INT ${pid[h]}
wait ${pid[h]}
waits unmounted lock h/x
# The mount that --at names counts, not that of the working directory.
env -C o keepfs once --wait-online --at "$PWD/h" elsewhere --per 1200months true 2>at.log &
elsewhere=$!
soon grep 'waiting for the cluster' at.log
soon grep 'waiting for the cluster' unmounted.log
start
wait ${jobs[-1]}
wait $elsewhere
equal "$(echo *.ran)" 'file.ran once.ran remote.ran ticket.ran unmounted.ran'
never test -e late
