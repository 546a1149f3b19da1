# On hosts with only IPv6 and privacy extensions, `init` records addresses that outlast a reboot.
hosts web1 web2
has_temporary() { ip -n $1 -6 address show e0 temporary -tentative | grep inet6; }

for host in web1 web2; do
    ip -n $host -4 address flush dev e0
    ip netns exec $host sysctl -q net.ipv6.conf.e0.{use_tempaddr=2,accept_dad=0}
    ip -n $host address add fd00::${host#web}/64 dev e0 mngtmpaddr nodad
    ip -n $host -6 route add default dev e0
    soon has_temporary $host
done

replicas web1 web2
for host in web1 web2; do grep -F "listen = \"[fd00::${host#web}]:7411\"" $host/etc/keepfs.toml; done
soon writes web2
