# A replica that removes itself lists the members that remain, as it has seen them.
mkdir h/backup/node/dumps
soon holds o/backup/node/dumps/host h
soon sh -c "keepfs member list --at h.data --json | jq -e 'all(.reachable)'"

keepfs member remove h --at h.data --json >members 2>notes
equal "$(jq -c 'map([.name, .reachable])' members)" '[["o",true],["p",true]]'
grep 'observer named h, write that name into /backup/node/dumps/host' notes
