# A script under `keepfs backup store` is one snapshot, and only its success makes that a good one.
. "$here/../backup/scenarios/stored_scripts.sh"
directories db streams commits anew users jobs settings

# The directory is the script's alone, and keeps its files and directories through a pause.
store db '[ -z "$(ls -A)" ] && mkdir day && echo 1 >day/a && sleep 3 && echo 2 >>day/a && cp day/a b' 2>said
grep -q 'stored 8 B as db@.* on .*o' said
equal "$(states db) $(restored db)" 'complete b:1 b:2 day/a:1 day/a:2'
is_like back h/backup/node/db/backup
equal "$(echo in | store streams 'cat >input; echo out; echo $KEEPFS_BACKUP_DIR' 2>/dev/null | xargs)" \
    "out $work/h/backup/node/streams/backup"
equal "$(restored streams)" input:in
keepfs backup store streams --replace --at h --json -- sh -c 'echo 1 >$KEEPFS_BACKUP_DIR/a' secret |
    jq -e '.bytes == 2 and .snapshot != null' >/dev/null
never grep -r secret $nodes/streams/{status,snapshots/latest/}
fails_with 'add `-- COMMAND`' keepfs backup store db --at h </dev/null

# Each of these fails the node, and the next good run of the same line ends that.
script='echo $RANDOM >db; echo $RANDOM >$RANDOM.$RANDOM; eval "$fault"'
while IFS=: read -r code why fault; do
    fault= store jobs "$script" 2>/dev/null
    soon has_health ok jobs
    good=$(restored jobs)
    equal "$(wc -w <<<"$good")" 2

    fault=$fault exits_with $code store jobs "$script" 2>said
    grep -q "is suspect: .*$why" said || fail "$fault: $(<said)"
    soon has_health failed jobs
    equal "$(restored jobs)" "$good"
done <<'END'
3:exit code 3:exit 3
4:exit code 4:rm *; exit 4
137:signal 9:kill -9 $$
1:has written no file:rm *; mkdir empty
1:exit code 5:sh -c 'echo half >dump; exit 5' | cat >out; true
END
exits_with 127 keepfs backup store streams --at h -- /no/such/script 2>/dev/null
soon has_health failed streams

# One line with two settings is two jobs, which share the directory with `--add`.
for name in crm shop; do db=$name flag=--add store settings 'echo 1 >$db' 2>/dev/full; done
equal "$(restored settings)" 'crm:1 shop:1'

# A `commit` of the script stores the files so far.
commit='echo >../commit'
store commits "echo 1 >a; $commit; [ -e a ] && echo 2 >b" 2>/dev/null
store commits "echo 3 >c; $commit" 2>/dev/null
equal "$(states commits) $(restored commits)" 'complete complete complete complete a:1 b:2 c:3'
exits_with 2 store commits "echo 4 >d; $commit; exit 2" 2>/dev/null
soon has_health failed commits

store anew 'echo 1 >a; cd ..; rm -r backup; mkdir backup; echo 2 >backup/b; sleep 3; echo 3 >backup/c' 2>/dev/null
equal "$(states anew) $(restored anew)" 'complete b:2 c:3'
fails_with 'directory is gone' store anew 'cd ..; rm -r backup'

# Whoever may write the directory needs no other permission, and nobody else can fail its node.
as_user() { as 1001 keepfs backup store users --at h -- sh -c 'echo 1 >$KEEPFS_BACKUP_DIR/a'; }
fails_with 'may not write' as_user
chgrp 500 h/backup/node/users/backup
chmod 730 h/backup/node/users/backup
as_user 2>/dev/null
equal "$(states users)" complete

# A second `store` is refused on any host, and one that follows another job waits for its snapshot.
begin db "touch $work/begun; $until_go; echo 3 >c"
soon test -e begun
for host in h o; do on=$host fails_with "process $job of user 0 on h" store db 'echo 4 >d'; done
touch go
wait $job
on=o store db 'echo 4 >d' 2>/dev/null
echo 5 >h/backup/node/db/backup/e
store db '[ -e e ] && echo 6 >f' 2>/dev/null
equal "$(states db)" 'complete complete complete complete complete'
queued /backup/node/db 0
