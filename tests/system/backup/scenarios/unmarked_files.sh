# A host dies before the files of its script have their marks. The next host keeps a file of work
# that has succeeded, and has the last good version in place of any other.
. "$here/../backup/scenarios/stored_scripts.sh"
directories succeeded failed unstored
flag=--replace
for name in succeeded failed unstored; do store $name 'echo old >db' 2>/dev/null; done

# Has `o` add a file to node $1, once the lock of `h` is gone.
take_over() {
    local before=$(count $1)
    soon queued /backup/node/$1 0

    echo 1 >$nodes/$1/backup/other
    echo >$nodes/$1/commit
    soon not prints $before count $1
}

crash_at DirectoryStored begin succeeded 'echo new >db'
take_over succeeded
equal "$(restored succeeded)" 'db:new other:1'
soon has_health ok succeeded

start
begin unstored "echo cut >db; touch $work/written; $until_go"
soon test -e written
crash_at DirectoryStored begin failed 'echo cut >db; exit 1'
for name in failed unstored; do
    take_over $name
    equal "$(restored $name)" 'db:old other:1'
    grep -q 'db is its last good version' restore.out
    soon has_health failed $name
done
