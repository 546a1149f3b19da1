# A replica is not shown as `ok` for data that it has dropped or never had.
. "$here/../backup/scenarios/copies.sh"
for host in h o p; do end $host; begin $host; done
node db stream p
node moved stream p
store_random db content
store_random moved content
soon eval 'catch_up_all; is_ok db h && is_ok moved o'

: the round that evicts a copy reports that
echo 'stream copies=1' >$nodes/moved/strategy
soon eval 'catch_up o; ! test -e o.data/backup/node/moved'
equal "$(at=o.data state moved o)" elsewhere

: a replica has missed a large backup and catches up slowly, but confirms the next one
end h
head -c 30M /dev/urandom | backup store db
echo 'stream bandwidth=256KiB/s' >$nodes/db/strategy
begin h
# The writer does not wait for a slow peer's receipt.
soon eval 'echo $RANDOM | backup store db --json | jq -e "any(.copies[]; . == \"h\")"'
never is_ok db h

: the writer has missed nothing, and is ok before its next report
is_ok db p
