# "Move to new hosts" of the manual: o, h and p give way to q, r and s.
. "$here/../backup/scenarios/common.sh"
head -c 3M /dev/urandom >dump
mkdir etc && echo old >etc/f

# Only `h` has `single`.
node single 'stream copies=1' h
node pair 'stream copies=2' o
node usual stream p
node etc "full path=$work/etc" o
at=h backup store single <dump
at=o backup store pair <dump
at=p backup store usual <dump
soon backup run etc
echo 'stream copies=1 bandwidth=1MiB/s' >$nodes/single/strategy

# 1. Add the new replicas.
port+=([q]=7004 [r]=7005 [s]=7006)
for new in q r s; do
    keepfs serve --name $new --data $new.data --key key --listen 127.0.0.1:${port[$new]} \
        --mount "$work/$new" --join 127.0.0.1:7002 >>$new.log 2>&1 &
    pid[$new]=$!
    soon is_ready $new
done
at=q.data nodes=q/backup/node
votes() { keepfs member list --at q.data --json | jq -e "map(select(.learner | not)) | length == $1"; }
soon votes 6

# 2. Move the tasks.
backup restore etc:$work/etc etc.new
echo q >$nodes/etc/host

# 3. Remove the old replicas. A command that is interrupted removes nothing.
keepfs member remove h --at q.data 2>said & remover=$!
soon grep 'single: handing over to ., . of . files' said
kill $remover
announced() { ls q/backup/orders | grep ^leaving; }
soon not announced
votes 6

keepfs member remove h --at q.data 2>said
grep 'single: handed over to' said
keepfs member remove p --at p.data
soon touch -a q
keepfs member remove o --at q.data
for old in o h p; do
    kill -9 "${pid[$old]}" 2>/dev/null || :
    wait "${pid[$old]}" 2>/dev/null || :
    rm -r $old.data
done

for name in single pair usual; do
    backup restore $name - | cmp - dump
    grep -x '[qrs]' $nodes/$name/host
done
equal "$(backup restore etc:$work/etc/f -)" old

# 4. Wait for the copies.
soon backup matrix
soon keepfs status --check "$work/q"
