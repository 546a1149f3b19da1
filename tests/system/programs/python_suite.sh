# No file test of Python may fail in an atomic directory if it passes in a plain one.
mkdir o/{plain,atomic}
keepfs role o/atomic --atomic
keepfs limits --at o.data --file-size 16MiB

for place in plain atomic; do
    (cd h/$place && TMPDIR=$PWD /usr/bin/python3 -B -m unittest test.test_{dbm_dumb,fcntl,file} \
        test.test_{filecmp,fileinput,fileio,genericpath,glob,mmap,os,pathlib,posix} \
        test.test_{posixpath,shutil,stat,tempfile}) >$place.out 2>&1 || :
    grep -E '^Ran [0-9]{4} tests' $place.out
    sed -nE 's/^(FAIL|ERROR): //p' $place.out | sort -u >$place.failed
done

comm -13 {plain,atomic}.failed >only_atomic
[ ! -s only_atomic ] || fail "$(grep -A 14 -Ff only_atomic atomic.out)"
