# Each way in which a writer ends, against a plain file, a draft and a backup stream.
mkdir o/{plain,atomic}
keepfs role o/atomic --atomic
mkfifo passed
cat >bin/broken <<'END'
#!/bin/sh
# Is killed once its reader has begun to write.
echo half; read line <passed; kill -9 $$
END
cat >bin/relay <<'END'
#!/bin/sh
read line; echo $line; echo >passed; cat
END
cat >bin/busy <<'END'
#!/usr/bin/python3 -S
import os, subprocess, sys
others = [os.open("/dev/null", os.O_RDONLY) for _ in range(1500)]
output = os.open(sys.argv[1], os.O_WRONLY | os.O_TRUNC)
os.write(output, b"half\n")
subprocess.run(["true"])
os.kill(os.getpid(), 9) if sys.argv[2:] else os.write(output, b"whole\n")
END
cat >bin/delegate <<'END'
#!/usr/bin/python3 -S
import subprocess, sys
with open(sys.argv[1], "w") as output:
    child = subprocess.Popen(["sh", "-c", "read go; " + sys.argv[2]], stdin=-1, stdout=output)
child.communicate()
END
chmod +x bin/{broken,relay,busy,delegate}
ulimit -n 4096

# The columns are the lines of each kind of file, and what reports a dropped draft. `-` is an empty
# file, and `?` a stream that stays open.
while read -r plain atomic stream report script <&3; do
    row=$((${row-0} + 1))
    mkdir h/backup/node/n$row
    for cell in plain/$row=$plain atomic/$row=$atomic backup/node/n$row/backup=$stream; do
        file=${cell%=*} expected=${cell#*=}
        [ "$expected" != '?' ] || continue
        echo old >h/$file
        F=h/$file bash -c "$script; :" 3<&- 2>>errors
        found=$(paste -sd, o/$file)
        [ "${found:--}" = "$expected" ] || fail "$script: $file has '$found', not $expected"
    done

    reported=none
    [ $report = none ] || soon grep "WARN.*/atomic/$row was not saved" h.log
    ! grep -q "/atomic/$row was not saved" h.log || reported=log
    ! grep -q "/atomic/$row was not saved" h/.keepfs/status.json || reported=status
    equal "$script: $reported" "$script: $report"
done 3<<'END'
1,2        1,2        1,2        none   { echo 1; /bin/echo 2; } >$F
1          1          old        none   sh -c 'echo 1; exit 3' >$F
1          1          1          none   sh -c 'sleep 99 & trap "kill $!" EXIT; echo 1' >$F
1          1          1          none   dash -c '{ sleep 99 & echo 1; kill -9 $!; wait; } >$F'
-          -          old        none   sh -c 'sleep 99 & sleep 0.1; kill $!; wait' >$F
1          1          ?          none   sh -c '(sleep 99; kill $$) & echo 1' >$F
1,2        1,2        1,2        none   { echo 1; (read <passed; echo 2) & } >$F; echo >passed; wait
y          y          y          none   yes | head -n 1 >$F
1,y        1,y        ?          none   { sh -c 'echo 1 >&2; exec yes' | head -n 1; } >$F 2>&1
1          1          ?          none   { head -n 1 < <(echo $BASHPID >job; echo 1; exec sleep 99); kill $(<job); } >$F
half,whole half,whole half,whole none   busy $F
-          -          ?          none   { timeout 0.1 sleep 9; true; } 2>$F
1,2        1,2        1,2        none   delegate $F '/bin/echo 1; /bin/echo 2'
half       old        old        log    sh -c 'echo half; kill -9 $$' >$F
half       old        old        log    sh -c 'echo half; kill -PIPE $$' >$F 2>&1
half       old        old        log    busy $F killed
half,2     old        old        status { sh -c 'echo half; kill -9 $$'; echo 2; } >$F
-          old        old        status dash -c 'sh -c "kill -9 \$\$" >$F 2>&-; :'
-          old        old        status sh -c 'sleep 9 & sleep 0.1; kill -9 $!; wait $!' >$F
-          old        old        status dash -c 'sh -c "kill \$\$" >$F 2>&-; :'
-          old        old        status dash -c 'sh -c "kill \$\$" >$F 2>&-; :' & wait
-          old        old        status sh -c 'sh -c "kill \$\$"; true' >$F & wait
-          old        old        status { sh -c 'kill $$'; true; } >$F & wait
1          1          1          none   sh -c 'sleep 99 & sleep 0.1; kill $!; wait; echo 1' >$F & wait
half       old        old        status { sh -c 'read go <passed; echo half; kill -9 $$' & } >$F; echo >passed; wait
half       old        old        status delegate $F '/bin/echo half; kill -9 $$'
half       old        old        status broken | relay >$F
half       old        old        status relay < <(broken) >$F
END
