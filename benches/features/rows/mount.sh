# Ordinary programs in the mount, beside the local disk. benches/tools.sh has those that are
# compared with GlusterFS.

readonly INSERTS=$(scaled 50)

# `disk` syncs once, at the end. `disk-sync` syncs each write and each change of a name.
make_disks() { mkdir disk disk-sync && chattr +DS disk-sync; }

# tool NAME NEEDS PREPARATION COMMAND CHECK: runs them in a new directory $d. For keepfs, the check
# runs on another host.
tool() {
    local work="mkdir \$d && $3 && sync -f . && go && { $4; }"
    row "$1" "disks $2" \
        keepfs "d=\$M/work/\$u; $work" "d=\$O/work/\$u; $5" \
        disk "d=disk/\$u; $work && sync -f ." "$5" \
        disk-sync "d=disk-sync/\$u; $work" "$5"
}

inserts() { echo 'create table t(x);'; seq -f 'insert into t values(%g);' "$INSERTS"; }

# lock_all CALL: opens each file of `conf` for reading, and keeps a shared lock on it.
lock_all() {
    ulimit -n "$(ulimit -Hn)"
    python3 - "$1" "$M/work/$u" <<'END'
import fcntl, pathlib, sys

files = []
for path in pathlib.Path(sys.argv[2]).rglob("*.conf"):
    files.append(path.open())
    getattr(fcntl, sys.argv[1])(files[-1], fcntl.LOCK_SH)
    print(path)
END
}

tool cp-r '' : 'cp -r conf $d' 'diff -r conf $d/conf'
tool cp-blob '' : 'for n in {1..10}; do cp blob $d/$n; done' \
    'cat $d/* | cmp - <(for _ in {1..10}; do cat blob; done)'
tool chmod-r '' 'cp -r conf $d' 'chmod -R o+w $d' 'find $d -perm -o+w | has_files conf'
tool mv '' 'cp -r conf/flat $d' 'mv $d/flat/* $d' 'rmdir $d/flat && diff -r conf/flat $d'
tool mkdir-p '' : 'mkdir -p $d/{1..10}/{1..10}/a/b' 'find $d | has 100 /a/b$'
tool git-commit git 'git clone -q repo $d' \
    'sed -i 1d $d/flat/*1.conf && git -C $d commit -qam second && git -C $d status' \
    'git -C $d log --oneline | has 2 .'
tool sqlite '' : 'inserts | sqlite3 $d/db' 'sqlite3 $d/db "select count(*) from t" | is $INSERTS'

row fcntl-shared '' \
    keepfs 'publish && go && lock_all lockf' 'has_files conf' \
    keepfs-flock 'publish && go && lock_all flock' 'has_files conf'
