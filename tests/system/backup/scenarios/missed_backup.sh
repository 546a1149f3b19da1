# A replica has missed a large backup and catches up slowly, but confirms the next, small one.
. "$here/../backup/scenarios/copies.sh"
node db stream p
store_random db content
soon is_ok db h
end h
head -c 30M /dev/urandom | backup store db
echo 'stream bandwidth=256KiB/s' >$nodes/db/strategy
begin h

# A slow peer's receipt is not waited for.
soon eval 'echo $RANDOM | backup store db --json | jq -e "any(.copies[]; . == \"h\")"'
never is_ok db h
# The writer has missed nothing, and is `ok` before its next report.
is_ok db p
