# The host that a replica has joined now belongs to another cluster.
serve() { exec keepfs serve --data "$1.data" --name "$1" --listen "127.0.0.1:$2" "${@:3}"; }
first() {
    (serve first 7011 --key "$1" --bootstrap first=127.0.0.1:7011 >>first.log 2>&1) &
    pid[first]=$!
    soon keepfs status --at first.data
}
second() {
    : >second.log
    (serve second 7012 --key second-key "$@" >second.log 2>&1) &
    pid[second]=$!
}
end() { kill -INT "${pid[$1]}"; wait "${pid[$1]}"; }
starts() { second "$@"; soon grep 'runs, listening' second.log; end second; }
join=(--join 127.0.0.1:7011)

cp -p key second-key
first key
second "${join[@]}"
soon sh -c "keepfs member list --at first.data | grep 'second.*voter'"
# With three voters, the refusal of one does not stop a replica by itself.
(serve third 7013 --key key "${join[@]}" >third.log 2>&1) &
pid[third]=$!
soon sh -c "keepfs member list --at first.data | grep 'third.*voter'"
end third
end second

# A peer that confirms the cluster, hangs or is down.
starts "${join[@]}"
kill -STOP "${pid[first]}"
starts "${join[@]}"
kill -KILL "${pid[first]}"
wait "${pid[first]}" || :
starts "${join[@]}"

is_refused() {
    local code=0
    wait "${pid[second]}" || code=$?
    equal $code 3
    grep 'a directory of its own to each cluster' second.log
}

# A peer with another key proves nothing, unless that is now in this replica's key file too.
(umask 077; keepfs key >other-key)
rm -r first.data
first other-key
starts "${join[@]}"
cp other-key second-key
second "${join[@]}"
is_refused
starts
end first
cp key second-key

rm -r first.data
first key
second "${join[@]}"
is_refused

# The answer comes after the start.
kill -STOP "${pid[first]}"
second "${join[@]}"
soon grep 'runs, listening' second.log
kill -CONT "${pid[first]}"
is_refused
