# The log entries of a removal do not grow with the observers, and an open file outlasts it.
applied() { jq .applied o/.keepfs/status.json; }
orphans() { jq '.. | .orphans? // empty' o/.keepfs/status.json | head -n 1; }
has_orphans() { [ "$(orphans)" = "$1" ]; }

token=$(keepfs token --role mount --uses 12 --at o.data)
for number in {1..12}; do
    keepfs mount --state "m$number.data" "$token" "$work/m$number" --name "m$number" 2>/dev/null &
done
for number in {1..12}; do soon test -e "m$number/.keepfs/status"; done
soon test -e o/backup/strategy/.observer-m12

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
