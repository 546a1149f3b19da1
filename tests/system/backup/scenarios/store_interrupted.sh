# No part of a script passes for a backup if the script, `store` or the daemon is interrupted.
. "$here/../backup/scenarios/stored_scripts.sh"
names='handles signaled orphans background killed restarted crashed idle'
directories $names
# Each node has several command lines.
flag=--replace
for name in $names; do store $name 'echo good >a' 2>/dev/null; done
keeps_good() { soon has_health failed $1; equal "$(restored $1)" a:good; }

# A signal reaches the command once, and its handler decides.
begin handles "trap 'echo got >>a' USR1; trap 'exit 7' TERM; touch $work/1; while :; do sleep 0.1; done"
soon test -e 1
kill -USR1 $job
soon test -s h/backup/node/handles/backup/a
equal "$(cat h/backup/node/handles/backup/a)" got
kill $job
exits_with 7 wait $job
keeps_good handles

# A subshell does not outlive its script, but a daemon does.
subshell="(echo \$BASHPID >$work/2; $until_go; echo late >b) | cat"
begin signaled "echo 1 >a; setsid -f sh -c 'echo \$\$ >$work/daemon; $until_go'; $subshell"
soon test -s 2 -a -s daemon
kill $job
exits_with 143 wait $job
is_gone $(<2) && never is_gone $(<daemon) || fail 'the wrong processes are left'
keeps_good signaled

rm 2
begin orphans "echo 1 >a; echo \$\$ >$work/3; $subshell"
soon test -s 2
kill -9 $(<3)
exits_with 137 wait $job
is_gone $(<2)
keeps_good orphans

# A failed script's background job makes no good snapshot, and keeps no run from beginning.
job="timeout 600 sh -c '$until_go; echo late >b; exec sleep 600' &>/dev/null &"
exits_with 1 store background "$job false" 2>/dev/null
touch go
soon has_states background 'complete suspect suspect'
keeps_good background
store background 'echo good >a; echo 3 >b' 2>/dev/null
soon has_health ok background
rm go

# These scripts go on, and write another file when their first one is stored.
declare -A jobs
for name in killed restarted crashed idle; do
    first='echo 1 >a'
    [ $name != idle ] || first='echo good >a; echo >../commit'
    begin $name "$first; touch $work/$name; $until_go; echo late >\$KEEPFS_BACKUP_DIR/b"
    jobs[$name]=$job
    soon test -e $name

    case $name in
    killed) kill -9 $job ;;
    crashed) crash; start ;;
    *) restart ;;
    esac
    keeps_good $name
    soon queued /backup/node/$name 0
    [ $name != killed ] || fails_with 'is still running' store $name 'echo 2 >a'

    count=$(count $name)
    touch go
    wait $job && fail "$name has succeeded"
    soon prints $((count + 1)) count $name
    keeps_good $name
    rm go

    store $name 'echo good >a; echo 3 >b' 2>/dev/null
    soon has_health ok $name
done
grep -q 'keepfs was restarted while the command ran' store.log

# The next run replaces what the same command line has written before and after a restart, but no
# file of another job.
directories alone shared
flag=
line="set -e; mkdir base; echo 1 >base/a; touch $work/began; $until_go; echo 2 >\$KEEPFS_BACKUP_DIR/b"
for name in alone shared; do
    rm -f began go
    begin $name "$line"
    soon test -e began
    restart
    [ $name = alone ] || echo weekly >h/backup/node/$name/backup/other
    touch go
    never wait $job
    stored $name
done

store alone "$line" 2>/dev/null
equal "$(restored alone)" 'b:2 base/a:1'
fails_with 'File exists' store shared "$line"
holds h/backup/node/shared/backup/other weekly
