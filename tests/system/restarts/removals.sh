# The log entries of a removal do not grow with the observers, and an open file outlasts it.
applied() { jq .applied o/.keepfs/status.json; }
orphans() { awk '$1 == "keepfs_tree_orphans" { print $2 }' o/.keepfs/metrics; }
has_orphans() { [ "$(orphans)" = "$1" ]; }

token=$(keepfs token --role mount --uses 12 --at o.data)
for number in {1..12}; do
    keepfs mount --state "m$number.data" "$token" "$work/m$number" --name "m$number" &>/dev/null &
done
for number in {1..12}; do soon test -e "m$number/.keepfs/status"; done

echo kept >o/kept
for number in {1..10}; do : >"o/f$number"; done
exec 9<h/kept
rm o/kept
sleep 5
soon has_orphans 1

before=$(applied)
for number in {1..10}; do rm "o/f$number"; soon has_orphans 1; done
(($(applied) - before < 10 * 10)) || fail "ten removals took $(($(applied) - before)) entries"

equal "$(cat <&9)" kept
exec 9<&-
soon has_orphans 0
