# A user owns a node, and may move the files of others into it.
. "$here/../backup/scenarios/common.sh"
n=h/backup/node/n
install -d -o 1001 $n
as 1001 sh -c "echo first >$n/backup"
# Makes $n/x with the owner $1, the mode $2 and $3 bytes of padding.
make() { rm -f $n/x; { echo "$1 $2"; head -c "${3:-0}" /dev/zero; } >$n/x; chown "$1" $n/x; chmod "$2" $n/x; }
refused() {
    local before=$(count n)
    fails_with 'Permission denied' "$@" mv -f $n/x $n/backup
    equal "$(count n) $(ls $n/x)" "$before $n/x"
}
stored() { cp $n/x expected; "$@" mv -f $n/x $n/backup; cmp expected $n/backup; }
rename() { as 1001 /usr/bin/python3 -c 'import ctypes, os, sys
if ctypes.CDLL(None, use_errno=True).renameat2(-100, sys.argv[1].encode(), -100, sys.argv[2].encode(), int(sys.argv[3])):
    sys.exit(os.strerror(ctypes.get_errno()))' "$@"; }

for size in 0 2M; do
    make 0:0 600 $size; refused as 1001
    make 0:500 640 $size; stored as 1001
done
make 0:501 640; refused as 1001
make 0:500 604; refused as 1001
make 0:501 604; stored as 1001
make 0:0 622; refused as 1001
make 1001:0 200; stored as 1001
make 1002:0 600; stored env
make 1002:0 600; stored as 1001 --inh-caps +dac_read_search --ambient-caps +dac_read_search
make 1002:0 600; refused as 1001 unshare -Ur

# No other call gets a file there.
make 0:0 600
fails_with 'not permitted' rename $n/x $n/backup 2
fails_with 'not permitted' rename $n/backup $n/x 2
d=h/backup/node/d
install -d -o 1001 $d $d/backup $d/outer
install -m 600 $n/x $d/outer/secret
fails_with 'cross-device' rename $d/outer/secret $d/backup/secret 0
fails_with 'cross-device' rename $d/outer $d/backup/outer 0
fails_with 'cross-device' rename $d/outer $d/backup 0
fails_with 'cross-device' rename $d/outer $d/backup 2
fails_with 'cross-device' ln $d/outer/secret $d/backup/secret
rmdir $d/backup
fails_with 'not permitted' ln $d/outer/secret $d/backup

# The stream keeps its mode.
chmod 640 $n/backup
make 0:0 600; stored env
equal "$(stat -c %a $n/backup)" 640
chmod 777 $n

# A program that replaces the stream, and may only write it, reads nothing from its new file.
chmod 622 $n/backup
cp "$(realpath /usr/bin/python3)" install
equal "$(as 1002 ./install -c "import os; os.unlink('$n/backup')
print(os.read(os.open('$n/backup', os.O_RDONLY | os.O_CREAT), 9))" 2>&1)" "b''"

# A stream is not stored for another user's file, which has taken its name before the first snapshot.
shared=h/backup/node/shared
install -d -m 777 $shared
save() { /usr/bin/python3 -c 'import os, subprocess, sys
stream = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
os.write(stream, b"secret\n")
subprocess.run(sys.argv[2:], check=True)
os.close(stream)' $shared/backup "$@"; }
fails_with 'Input/output error' save setpriv --reuid 1001 sh -c "rm -f $shared/backup; flock $shared/backup true"
equal "$(as 1001 cat $shared/backup)" ''
rm $shared/backup
save sh -c "rm $shared/backup; flock $shared/backup true"
holds $shared/backup secret

# A squashed root is nobody.
chmod 666 $n/backup
make 0:0 600
setfattr -n user.keepfs.root_squash -v 1 o
soon not cat $n/x
refused env
chmod 644 $nodes/n/x
echo user:65534 >$nodes/n/readers
soon cat $n/x
stored env
setfattr -n user.keepfs.root_squash -v 0 o

# The owner that the mount shows decides.
soon make 1002:0 600
restart -o uid=1001
refused as 1002
stored as 1001
