# Scripts that truncate one file more than once, against a local disk.
mkdir local o/{plain,atomic}
keepfs role o/atomic --atomic

# Prints what a script prints, its exit code, and the file as `$3` then has it.
outcome() {
    rm -f "$2/f"
    [ "$old" = none ] || echo "$old" >"$2/f"
    (cd "$2" && timeout -s KILL 20 $shell -c "$1; exit" 3<&- 2>&1) || echo "exit code $?"
    od -An -c "$3/f"
}

while read -r script <&3; do
    for shell in bash dash; do
        for old in none 'the old contents'; do
            expected=$(outcome "$script" local local)
            for place in plain atomic; do
                found=$(outcome "$script" h/$place o/$place)
                [ "$found" = "$expected" ] ||
                    fail "$shell in $place, over $old: $script: '$found' is not '$expected'"
            done
        done
    done
done 3<<'END'
sh -c 'exec >f 2>&1; echo done' >f 2>&1
bash -c 'exec >f 2>&1; echo done' >f 2>&1
sh -c 'exec >f; exec >f; echo done' >f
sh -c 'echo first; exec >f; echo 2' >f
{ { echo inner; } >f 2>&1; echo o; } >f 2>&1
bash -c '( flock 9 && echo locked >&9 ) 9>f' 2>f
sh -c 'exec 9>f; flock 9 && echo locked' >f
sh -c 'echo before; exec 9>f; flock 9 && echo after' >f
sh -c 'echo before; exec 9>f; flock 9; echo 9 >&9; cat f | wc -c >&2' >f
sh -c 'exec 9>f; flock 9; echo appended >>f' >f
sh -c 'exec 9>f; echo a long line >&9; flock 1; echo 1' >f
sh -c 'exec 8>f 9>f; flock 8; echo 9 >&9; echo 11' >f
sh -c 'exec 9>f; flock 9; exec 9>&-; echo late' >f
sh -c 'exec 9>f; echo nine >&9; sync f; echo 1' >f
sh -c 'exec 9>f; flock 9; truncate -s 3 f; echo 1' >f
END

# The later truncation still counts after a restart.
mkfifo began go
sh -ec 'exec 8>$1; echo first >&8; exec 9>$1; echo second >&9; : <began; : <go
    echo third >&9; exec 9>&- 8>&-' sh h/atomic/twice & script=$!
: >began
restart
: >go
wait $script
holds o/atomic/twice $'second\nthird'

# With one request thread, no FLUSH overtakes a RELEASE (F3).
restart_on_one_core

# A subshell has inherited one descriptor, and truncates the file through another. It does not get
# past that redirection before the cluster has the truncation.
for place in plain atomic; do
    sh -c '{ /bin/echo old >$1; ( { : <began; : <go; } 2>$1; : >ended ); } 2>$1' sh h/$place/nested &
    script=$!
    : >began
    cut_off
    : >go
    sleep 0.3
    never test -e ended

    signal_others CONT
    wait $script
    rm ended
    holds o/$place/nested ''
done

# The exit of a script waits for a draft that it has closed beside a lookalike, also if the RELEASE
# of its lock is waiting. The daemon meets the two handles in any order, so several scripts try.
scripts=()
for n in {0..9}; do
    lock='exec 6>>$1; flock 6; echo log >&6;'
    ((n > 0)) || lock=
    mkfifo began$n go$n
    sh -c 'exec 7>$1; /bin/echo old >$1; '"$lock"' exec 9>$1 8>&7
        : <$2; : <$3; exec 9>&- 6>&-' sh h/atomic/exit$n began$n go$n & scripts+=($!)
    : >began$n
done
cut_off
for n in {0..9}; do : >go$n; done
sleep 2
for script in "${scripts[@]}"; do never is_gone $script; done

signal_others CONT
for n in {0..9}; do wait ${scripts[n]}; holds o/atomic/exit$n ''; done

# One rename ends any number of drafts, with the usual number of request threads.
restart
echo old >h/atomic/many
/usr/bin/python3 - <<'PY'
import os
descriptors = [os.open("h/atomic/many", os.O_WRONLY | os.O_TRUNC) for _ in range(200)]
os.write(descriptors[0], b"new\n")
os.rename("h/atomic/many", "h/atomic/renamed")
PY
holds o/atomic/renamed new

never grep 'not saved' h.log
keepfs status --check h
