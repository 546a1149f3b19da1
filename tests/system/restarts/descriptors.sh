# Clients that never close leave the log, the peers and the other ports their descriptors.
stop
ulimit -Sn 4096
printf '#!/bin/sh\nexec prlimit --nofile=1024:1024 keepfs "$@"\n' | install /dev/stdin limited
export KEEPFS_ZOOKEEPER_CONNECTIONS_PER_ADDRESS=0
RELEASE=./limited start --http 7480 --zookeeper 127.0.0.1:2181
unset KEEPFS_ZOOKEEPER_CONNECTIONS_PER_ADDRESS

# Keeps 1,100 connections to port $1, and replaces those that the daemon has closed.
leak() {
    exec python3 - "$1" <<'END'
import select, socket, sys, time

kept = {}
while True:
    while len(kept) < 1100:
        connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
        kept[connection.fileno()] = connection
    open(f"leaked-{sys.argv[1]}", "w").close()

    time.sleep(2)
    closed = select.poll()
    for number in kept:
        closed.register(number, select.POLLRDHUP)
    for number, _ in closed.poll(0):
        kept.pop(number).close()
END
}
is_healthy() { python3 -c 'import http.client as h
c = h.HTTPConnection("127.0.0.1", 7480); c.request("GET", "/healthz"); c.getresponse()'; }
is_ok() { [ "$(exec 3<>/dev/tcp/127.0.0.1/2181; echo -n srvr >&3; head -c 1 <&3)" ]; }
open_files() { ls "/proc/${pid[h]}/fd" | wc -l; }

leak 2181 & leakers=($!)
soon grep 'refusing ZooKeeper client.*no file descriptor' h.log
is_healthy

for leaked in 7480 7001; do leak $leaked & leakers+=($!); soon test -e leaked-$leaked; done
soon grep 'refusing HTTP client.*no file descriptor' h.log
(($(open_files) < 900)) || fail "the daemon has $(open_files) files"

# The log goes on to new files, a replica connects again, and an observer enrolls and follows.
for _ in {1..20}; do dd if=/dev/urandom of=h/file bs=1000000 count=1 status=none; done
end_others
launch o
soon is_ready o
token=$(keepfs token --role observer --at o.data)
kill -9 "${pid[o]}"
launch p
soon is_ready h
keepfs mount --name w --state w.data "$token" "$work/w" >w.log 2>&1 & pid[w]=$!
soon is_ready w
kill -9 "${pid[p]}"
soon eval '[ "$(grep "follows the replica" w.log | tail -n 1 | grep :7001)" ]'
never grep 'Too many open files' h.log

kill "${leakers[@]}"
soon is_healthy
soon is_ok
