# Each way to start a host, without an option, through a partition and a restart.
hosts web{1..6}
replicas web1 web2
on web1 cat /etc/keepfs.key | on web3 'umask 077; cat >/etc/keepfs.key'
token() { (umask 077; on web1 keepfs token --role observer --name $1 >$1/etc/keepfs.token 2>/dev/null); }
token web4
token web5
observer web6

serve='serve --name web3 --data /var/lib/keepfs --listen 10.77.0.3:7411 --mount /keep'
declare -A start=(
    [web2]='systemctl start keepfs'
    [web3]="setsid -f keepfs $serve --key /etc/keepfs.key --join 10.77.0.1:7411"
    [web4]='setsid -f keepfs mount --token-file /etc/keepfs.token /keep'
    [web5]='mount /keep'
    [web6]='systemctl start keepfs-mount'
) stop=(
    [web2]='systemctl stop keepfs'
    [web3]='keepfs stop /keep'
    [web4]='keepfs stop /keep'
    [web5]='umount /keep || keepfs stop /keep'
    [web6]='systemctl stop keepfs-mount'
)
launch() { on $1 "${start[$1]}" </dev/null >>$1.log 2>&1; soon writes $1; }
behind() { on $1 "${*:2}" </dev/null >/dev/null 2>&1 & }

on web5 'mkdir /keep; mount -t keepfs $(cat /etc/keepfs.token) /keep && umount /keep' >output 2>&1
echo '10.77.0.1:7411,10.77.0.2:7411 /keep keepfs nofail,_netdev 0 0' >web5/etc/fstab
soon not on web5 pgrep -x keepfs
for host in web{2..6}; do launch $host; done
soon says web1 '^OK'

# Each host appends to a log throughout, and notes the lines that were acknowledged.
install /dev/stdin shared/writer <<'SCRIPT'
#!/bin/bash
for ((line = 1; ; line++)); do
    [ ! -e /shared/done ] || exit
    echo "$1 $line" >>/keep/log && echo "$1 $line" >>/shared/acknowledged
    sleep 0.3
done
SCRIPT
for host in web{2..6}; do behind $host /shared/writer $host; done

hold() { behind $1 flock /keep/$1.lck /shared/job $1; soon runs $1; }
is_sole_holder() { on web1 "flock -w 60 /keep/$1.lck sh -c 'rm -f /shared/$1; sleep 1; test ! -e /shared/$1'"; }

partition() {
    local host
    for host; do
        on web1 "printf 'alice\nmallory\n' >/keep/keys"
        on $host grep -q mallory /keep/keys
        hold $host
    done

    for host; do unplug $host; done
    soon on web1 'echo alice >/keep/keys'
    for host; do
        behind $host "grep -c mallory /keep/keys >/shared/$host.found"
        is_sole_holder $host || fail "$host ran beside the next holder"
    done
    for host; do
        soon on $host grep -q "'is offline'" /keep/.keepfs/status
        never on $host flock -n /keep/$host.lck true 2>/dev/null
        never test -s shared/$host.found
    done

    for host; do plug $host; done
    for host; do
        soon test -s shared/$host.found
        equal "$(<shared/$host.found)" 0
        soon writes $host
        never runs $host
    done
}
partition web2 web4 web5 web6
soon on web1 keepfs status --check
partition web3

for host in web{2..6}; do
    hold $host
    on $host "${stop[$host]}" >output 2>&1
    is_sole_holder $host || fail "$host ran on after its stop"

    never on $host flock -n /keep/$host.lck true 2>/dev/null
    never on $host 'echo lost >/keep/log' 2>/dev/null
    launch $host
done

touch shared/done
soon not pgrep -x writer
on web1 cat /keep/log >log
for host in web{2..6}; do grep -q $host shared/acknowledged; done
equal "$(grep -vxFf log shared/acknowledged || :)" ''
