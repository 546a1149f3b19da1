# Programs open a stream with O_RDWR. The daemon sees the flags of some calls, but not of `openat2`.
. "$here/../backup/scenarios/common.sh"
n=h/backup/node/n
mkdir $n
echo first >$n/backup

cat >calls.py <<'END'
import ctypes, errno, os, platform, struct, sys
from os import O_CREAT, O_RDONLY, O_RDWR, O_TRUNC
libc, path = ctypes.CDLL(None, use_errno=True), sys.argv[1].encode()
mode = lambda flags: 0o644 if flags & O_CREAT else 0

calls = {
    'openat': lambda flags: libc.openat(-100, path, flags, mode(flags)),
    'openat2': lambda flags: libc.syscall(437, -100, path, struct.pack('3Q', flags, mode(flags), 0), ctypes.c_size_t(24)),
}
if platform.machine() == 'x86_64':
    calls['open'] = lambda flags: libc.syscall(2, path, flags, mode(flags))

def error_of(function, *arguments):
    try:
        function(*arguments)
    except OSError as error:
        return error.errno

for name, call in calls.items():
    for flags in O_RDWR | O_CREAT | O_TRUNC, O_RDWR | O_TRUNC:
        text = f'{name} {flags}'.encode()
        writer = call(flags)
        assert error_of(os.lseek, writer, 0, os.SEEK_CUR) == errno.ESPIPE, name
        os.write(writer, text)
        assert (call(flags), ctypes.get_errno()) == (-1, errno.EBUSY), name
        os.close(writer)

        reader = call(O_RDWR | O_CREAT)
        if name == 'openat2':
            assert error_of(os.ftruncate, reader, 0) == errno.EOPNOTSUPP
            assert error_of(os.truncate, path, 0) == errno.EPERM
            os.close(reader)
            reader = call(O_RDWR)
        else:
            assert (reader, ctypes.get_errno()) == (-1, errno.EOPNOTSUPP), name
            reader = call(O_RDONLY)
        assert os.pread(reader, 99, 0) == text, name
        os.close(reader)

print(1 + 2 * len(calls))
END
snapshots=$(python3 calls.py $n/backup)
equal "$(count n)" "$snapshots"

# SQLite reads a snapshot, and is told that it cannot write one.
sqlite3 db 'pragma journal_mode = wal; create table t(x); insert into t values (7)' >/dev/null
cp db $n/backup
fails_with 'readonly' sqlite3 db ".backup $n/backup"
equal "$(sqlite3 $n/backup 'select x from t')" 7
equal "$(health n)" ok

# A write in place fails the node, because its program may not report the error.
python3 -c "import ctypes, os, struct
how = struct.pack('3Q', os.O_RDWR, 0, 0)
reader = ctypes.CDLL(None).syscall(437, -100, b'$n/backup', how, ctypes.c_size_t(24))
try: os.write(reader, b'x')
except OSError as error: print(error.strerror)" >said
holds said 'Operation not supported'
has_failed() { [ "$(health n)" = failed ]; }
soon has_failed
