# The replicas a, b and c have names, and the observer w runs a job. A lookup that gets no answer
# takes 150 s, which is longer than this script waits for anything.
export KEEPFS_LOST_LOCK=stop KEEPFS_PERSISTENT_MOUNT=true
stop
end_others

mkdir names etc etc.work
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=etc.work none /etc
rm -f /etc/resolv.conf
printf '%s\n' 'nameserver 127.0.53.1' 'options timeout:30 attempts:5' >/etc/resolv.conf
echo 'hosts: files dns' >/etc/nsswitch.conf
python3 "$here/name_server.py" &

declare -A address=([a]=10.9.0.1 [b]=10.9.0.2 [c]=10.9.0.3)
for host in a b c; do
    ip address add "${address[$host]}" dev lo
    echo "${address[$host]}" >names/$host.test
done
soon getent hosts a.test

replica() {
    keepfs serve --name $1 --data $1.data --key ${key:-key} --listen $1.test:7411 --http $1.test:7480 \
        --zookeeper $1.test:2181 --mount "$work/$1" "${@:2}" >>$1.log 2>&1 & pid[$1]=$!
}
observer() { keepfs mount --name w --state w.data "$token" "$work/w" >>w.log 2>&1 & pid[w]=$!; }
end() { kill "-$1" "${pid[$2]}"; wait "${pid[$2]}" 2>/dev/null || :; }
followed() { sed -n 's/.*follows the replica at \(.\)\.test.*/\1/p' w.log | tail -n 1; }
knows() { grep -qxF "$2.test ${address[$2]}:0" $1.data/addresses; }

# The observer enrolls before b and c exist, and never dials them.
replica a --bootstrap a=a.test:7411
soon is_ready a
token=$(keepfs token --role observer --at a.data)
observer
soon is_ready w
for host in b c; do replica $host --join a.test:7411; soon is_ready $host; done
soon keepfs status --check a
for host in a b c w; do for other in a b c; do soon knows $host $other; done; done
flock w/job sh -c 'echo $$ >job.pid; exec sleep 600' &
soon test -s job.pid

: the name server dies with the followed replica
touch silent
gone=$(followed)
end KILL $gone
soon is_ready w
keepfs member list --at w | grep -q c.test

: each host restarts without it
replica $gone
soon is_ready $gone
for host in a b c; do
    soon keepfs status --check $host
    end TERM $host
    replica $host
    soon is_ready $host
done
end TERM w
observer
soon is_ready w
soon in_state S "$(<job.pid)"
never flock -n a/job true

: names that have moved are followed, although a stranger has an old address
for host in a b c w; do end TERM $host; done
rm silent
ip address delete "${address[a]}/32" dev lo
address=([a]=10.9.0.2 [b]=10.9.0.12 [c]=10.9.0.13)
for host in a b c; do
    ip address replace "${address[$host]}" dev lo
    echo "${address[$host]}" >names/$host.test
done
keepfs up stranger --name c --data stranger.data --listen 10.9.0.3:7411 >stranger.log 2>&1 &
soon test -e stranger/.keepfs

observer
for host in a b c; do replica $host; done
for host in a b c w; do soon is_ready $host; done

: so is one that moves while the others run
end TERM c
address[c]=10.9.0.23
ip address add "${address[c]}" dev lo
echo "${address[c]}" >names/c.test
echo 'c.test damaged' >c.data/addresses
replica c
soon is_ready c
for host in a b c; do soon knows $host c; done

: with a slow name server, a replica still finds its new address, and a refusal still counts
touch slow
end TERM c
ip address delete "${address[c]}/32" dev lo
address[c]=10.9.0.33
ip address add "${address[c]}" dev lo
echo "${address[c]}" >names/c.test
replica c
soon is_ready c

: it starts if another program has a port on the old address, or that was a loopback address
for obstacle in port loopback; do
    end TERM c
    old=${address[c]} address[c]=${address[c]%.*}.$((${address[c]##*.} + 1))
    ip address add "${address[c]}" dev lo
    echo "${address[c]}" >names/c.test
    if [ $obstacle = port ]; then
        python3 -m http.server -b $old 7480 &>/dev/null &
        soon bash -c ": </dev/tcp/$old/7480"
    else
        echo 'c.test 127.0.1.1:0' >c.data/addresses
    fi

    replica c
    soon is_ready c
    for port in 7411 7480 2181; do soon bash -c ": </dev/tcp/${address[c]}/$port"; done
done

: its ports follow a late answer, once the host has the new address beside the old one
end TERM c
address[c]=10.9.0.43
echo "${address[c]}" >names/c.test
replica c
soon grep 'c.test:7411 has moved, and its port cannot follow yet' c.log
ip address add "${address[c]}" dev lo
for port in 7411 7480 2181; do soon bash -c ": </dev/tcp/${address[c]}/$port"; done
soon grep 'c.test:7411 has moved: now listening' c.log
answer() { exec 3<>"/dev/tcp/${address[c]}/$1" && printf "$2" >&3 && timeout 30 head -c 4 <&3; }
equal "$(answer 7480 'GET /healthz HTTP/1.0\r\n\r\n') $(answer 2181 srvr)" 'HTTP Zook'
soon keepfs status --check c

keepfs token revoke --at a.data "$token"
soon is_gone "${pid[w]}"
wait "${pid[w]}" && fail "the observer has exited with 0" || equal $? 3

: a missed rotation is reported without a name server
end TERM c
# A replica resolves a name only when it dials, and may have stayed connected to the old address.
for host in a b; do soon knows $host c; done
touch silent
cp key c.key
has_loaded() { [ "$(cat a.log b.log | grep -c 'changed; reloaded it')" = $1 ]; }
loads=0
for step in begin switch finish; do
    soon keepfs key rotate $step key </dev/null
    soon has_loaded $((loads += 2))
done
key=c.key replica c
soon eval 'keepfs status a | grep "replica c has missed a key rotation"'

: also by a replica that has a fallback address for it
end TERM a
replica a --bootstrap a=a.test:7411,b=b.test:7411,c=127.0.0.1:1
soon eval 'keepfs status a | grep "replica c has missed a key rotation"'
