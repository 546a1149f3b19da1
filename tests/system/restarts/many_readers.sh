# A user reads one file of 1 MB through each of 300 descriptors, which stay open.
head -c 1000000 /dev/urandom >h/f
memory() { awk '$1 == "RssAnon:" { print int($2 / 1024) }' "/proc/${pid[h]}/status"; }
before=$(memory)

python3 -c "if True:
    import os, signal
    for _ in range(300): assert len(os.read(os.open('h/f', os.O_RDONLY), 1 << 20)) == 1000000
    open('read', 'w').close()
    signal.pause()" &
soon test -e read

(($(memory) - before < 100)) || fail "the daemon grew from $before to $(memory) MiB"
