# Host `far` is distant, `late` has a long download, and `cut` gets no answers to its changes.
. "$here/fleet.sh"
mkdir -p o/{data,jobs,lock/queue}
touch o/jobs/{file,own,patient}
token=$(issue)
observe_from_afar far "$(issue --write /jobs)" --http 7100
observe_from_afar late "$token" --http 7100
observe_from_afar cut "$(issue --write /jobs --write /lock)" -o relaxed
readiness() { nsenter --net --target "${pid[$1]}" curl -sw ' %{http_code}' 127.0.0.1:7100/readyz; }
says() { [[ $(readiness "$1") == $2 ]]; }

# Starts a command that must exit with $1, and must leave no process with its output open.
checks=()
expect() {
    (
        output=$(timeout -s KILL 100 "${@:2}" 2>&1 && echo "code 0" || echo "code $?")
        [[ $output == *"code $1" ]] || fail "${*:2}: $output"
    ) &
    checks+=($!)
}
await() { for check in "${checks[@]}"; do wait "$check"; done; checks=(); }

keepfs lock cut/jobs/file true
keepfs lock cut/lock/queue true
session=$(field cut session)
echo 60000 >late.rate
head -c 8000000 /dev/urandom | split -b 1000000 - o/data/

# Without a time of its own, a command makes as many round trips as it needs.
echo 0.2 >far.delay
expect 0 keepfs lock -n far/jobs/own true
expect 0 keepfs lock -w 0 far/jobs/new true
expect 0 keepfs wait -w 0 far/jobs/own
distant=("${checks[@]}")
checks=()

# What is granted after its command has given up is released.
echo 5 >cut.delay
expect 77 keepfs lock -w 0.1 cut/jobs/file touch ran
expect 77 keepfs lock -w 0.1 cut/lock/queue touch ran
expect 75 nsenter --net --target "${pid[cut]}" keepfs wait -w 0.1 --cluster "$token" --state client --name client /jobs/file
await
echo 0 >cut.delay
soon touch cut/jobs/file
soon queued /jobs/file 0
soon queued /lock/queue 0
equal "$(field cut session)" "$session"

# Nobody has read on `late`.
soon says late 'catching up*503'
says far 'ok*200'

# These keep a name and a directory locked in the kernel.
cat late/unknown 2>/dev/null &
touch late/new &
blocker=$!
keepfs lock -n --wait-online late/jobs/patient touch waited &
patient=$!
for path in jobs/file unknown other lock/queue; do
    expect 77 keepfs lock -w 1 late/$path touch ran
    expect 75 keepfs wait -w 1 late/$path
    expect 2 keepfs status --check -w 1 late/$path
    expect 1 keepfs watchers --wait -w 1 late/$path
done
expect 77 keepfs lock -n late/jobs/file touch ran
expect 77 keepfs lock -w 1 --wait-online late/jobs/file touch ran
expect 77 keepfs once --per 1s --wait-online --at late job touch ran
expect 75 keepfs wait -w 0 late/jobs/file
await
never is_gone $blocker
never test -e ran

echo 0 >late.rate
soon says late 'ok*200'
wait $patient
test -e waited
keepfs lock -n late/jobs/file true
keepfs wait -w 1 late/jobs/file
checks=("${distant[@]}")
await
