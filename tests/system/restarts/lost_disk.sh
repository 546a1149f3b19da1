# Replica `a` has bootstrapped a cluster, and starts with the same settings after losing its disk.
port+=([a]=7011 [b]=7012 [c]=7013 [d]=7014)
serve() {
    : >"$1.log"
    keepfs serve --name "$1" --data "$1.data" --listen "127.0.0.1:${port[$1]}" --key key "${@:2}" \
        >>"$1.log" 2>&1 &
    pid[$1]=$!
}
listens() { TEST_QUICK_BOOTSTRAP= serve "$@"; soon grep 'listening for members' "$1.log"; }
end() { for name; do kill -INT "${pid[$name]}"; wait "${pid[$name]}"; done; }
votes() { soon sh -c "keepfs member list --at $2.data | grep -w $1 | grep voter"; }
serves() { soon sh -c "keepfs status --at $1.data | grep '^quorum: *yes'"; }
is_refused() {
    local code=0
    soon is_gone "${pid[$1]}"
    wait "${pid[$1]}" || code=$?
    equal $code 3
    grep "$2" "$1.log"
}
# Succeeds if `a` goes on serving while the named replicas call it.
outlasts() {
    serves a
    for name; do soon grep "rejected $name " a.log; done
    sleep 1.5
    serves a
}
alone=(--bootstrap a=127.0.0.1:7011)
join=(--join 127.0.0.1:7011)

# A replica can join while the first one listens.
listens a "${alone[@]}"
serve b "${join[@]}"
votes b a
serve c "${join[@]}"
votes c b

end a
rm -r a.data
listens a "${alone[@]}"
is_refused a 'cannot create a cluster.*keepfs member replace a'
never grep 'runs, listening' a.log
mv a.data refused.data

# After a power cut, it is the first to start. The others confirm each other, and then call.
end b c
serve a "${alone[@]}"
serves a
serve b "${join[@]}"
serve c "${join[@]}"
is_refused a 'has created a second cluster.*keepfs member replace a'
serves b
serves c
end b c
serve a "${alone[@]}"
is_refused a "remove $work/a.data/refused"

# The operator keeps the new cluster, and adds a replica. `c` confirms the old one to `b`.
rm a.data/refused
serve a "${alone[@]}"
serves a
serve d "${join[@]}"
votes d a
serve c
serve b "${join[@]}"
soon grep 'stays in its own, which 127.0.0.1:7013 confirms' b.log
outlasts b c

# A recovered cluster gives way to nobody, and no member confirms against it.
end a b d
keepfs recover --force --yes-lose-acknowledged-changes a.data
serve a
serves a
serve b "${join[@]}"
is_refused b 'a directory of its own to each cluster'
serve b
outlasts b c

# The replica that was refused at its start rejoins.
end a
rm -r a.data
mv refused.data a.data
soon keepfs member replace a --at b.data
serve a --join 127.0.0.1:7012
votes a b
end a b c

# Both initial members have lost their disks.
rm -r [abc].data
both=(--bootstrap a=127.0.0.1:7011,b=127.0.0.1:7012)
serve a "${both[@]}"
serve b "${both[@]}"
serves a
serve c "${join[@]}"
votes c b
soon sh -c "[ \$(grep -c '^start = \"0*\"' c.data/identity) = 1 ]"
end a b
rm -r a.data b.data
listens a "${both[@]}"
listens b "${both[@]}"
is_refused a 'the directory was wiped'
is_refused b 'the directory was wiped'
