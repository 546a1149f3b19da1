# A new machine id stops an observer's backups only while another host uses its certificate.
. "$here/../backup/scenarios/common.sh"
# Gives the daemons that start from now on the machine id $1, and a boot id of their own.
boot() {
    printf '%032x\n' $1 >id$1
    mount --bind id$1 /etc/machine-id
    cat /proc/sys/kernel/random/uuid >boot$1
    mount --bind boot$1 /proc/sys/kernel/random/boot_id
}
# Starts observer `h` with the state directory $1.data, and its mount at $1.
observe() {
    WHO=$1 keepfs mount --name h --state $1.data --backups "$token" "$work/$1" >>$1.log 2>&1 &
    pid[$1]=$!
    soon is_ready $1
}
retire() { kill -INT "${pid[$1]}"; wait "${pid[$1]}"; }
# A run fails if it gets the connection that a stopped host has left.
runs_on() { soon backup run job; equal "$(backup restore job -)" $1; }
stream() { echo $1 >$1/backup/node/dumps/backup; }
deliver() { echo $1 >$1/backup/node/files/backup/f && echo >$1/backup/node/files/commit; }
is_reported() { keepfs status o | grep -q 'is a clone of observer h'; }

retire h
rm -f h.data/machine
boot 1
observe h
node job 'full command="echo $WHO"' h
mkdir h/backup/node/{dumps,files} h/backup/node/files/backup

# A boot, also after a crash, whose session is still there.
for end in 2:retire 3:lose; do
    ${end#*:} h
    boot ${end%:*}
    observe h
    stream h
    deliver h
    runs_on h
    never grep clone h.log
done

# Its own commands are no other host.
keepfs lock --cluster "$token" --state h.data /held -- sh -c "touch locked; $until_go" &
soon test -e locked
stream h
touch go
wait $!

# A copy works until the original starts, and again when that has stopped.
retire h
cp -a h.data copy.data
observe copy
runs_on copy
boot 1
observe h
soon is_reported
soon grep -q "another host uses this host's certificate" copy.log
for _ in 1 2 3; do runs_on h; done
never stream copy
never deliver copy
stream h
deliver h

retire h
soon stream copy
runs_on copy
soon not is_reported
retire copy

# An image from the middle of a delivery leaves the original's next one alone.
observe h
exec 8>h/backup/node/files/backup/first
cp -a h.data image.data 2>/dev/null || :
exec 8>&-
rm image.data/spool/*/*/*
deliver h

mkdir -p h/backup/node/files/backup/later
rm go
sh -c "echo dump; touch begun; $until_go" >h/backup/node/files/backup/second &
writer=$!
soon test -e begun
boot 4
unshare --mount sh -c "umount -l $work/h
    exec keepfs mount --name h --state image.data --backups $token $work/h" >image.log 2>&1 &
image=$!
soon grep -x ready image.log
never nsenter --mount --target $image sh -c "echo >$work/h/backup/node/files/commit"
kill $image
wait $image
equal "$(ls o/backup/node/files/backup | xargs)" 'f first later second'
touch go
wait $writer
deliver h
backup restore files:/second second
holds second dump
