# Under each lasting fault, the status names it. Whenever it says that a replica may fail, one does.
hosts web1 web2 web3
replicas web1 web2 web3
firewall() {
    ip netns exec web3 nft "flush ruleset; add table inet t
        add chain inet t c { type filter hook $1 priority 0; }; add rule inet t c $2"
}
warnings() { journal $1 -t keepfs -p warning --since "@$since" -o cat; }

since=0
for it in web1 web2 web3; do equal "$(warnings $it | grep -E 'moved|member|zone|replica [0-9]')" ''; done

act_on_verdict() {
    says web1 '1 may fail' >output || return 0
    since=$EPOCHREALTIME
    on web2 systemctl stop keepfs
    soon writes web1
    equal "$(warnings web2)" ''
    on web2 systemctl start keepfs
    stops=$((stops + 1))
}

stops=0
while IFS='|' read -ru 3 hook rule host message; do
    for it in web1 web2 web3; do soon says $it '^OK: 3 of 3'; done
    firewall $hook "$rule"
    soon says $host "$message"
    soon says web1 "${message/*blocked/2 of 3 replicas up|cannot write}"
    act_on_verdict
    firewall input accept
done 3<<'END'
input|tcp dport 7411 drop|web1|from web1, web2 to replica web3 at 10.77.0.3:7411 are blocked
input|tcp dport 22 drop|web1|^OK: 3 of 3
output|tcp dport 7411 reject|web3|from web3 to replica web1 at 10.77.0.1:7411 are blocked
input|ip saddr 10.77.0.2 tcp dport 7411 drop|web1|from web2 to replica web3 at 10.77.0.3:7411 are blocked
END
equal $stops 1

# A host that is off is logged once, although the error changes when its neighbors forget it.
soon says web1 '^OK: 3 of 3'
since=$EPOCHREALTIME
unplug web3
is_logged() { warnings web1 | grep -c 'cannot connect to replica web3'; }
soon is_logged
ip -n web1 neigh flush all
sleep 8
equal "$(is_logged)" 1
