# A restart does not change what a reader sees of a truncation that waits for its first write.
for name in late early closed; do echo old >h/$name; done
prelude="import os, time
def await_file(name):
    while not os.path.exists(name): time.sleep(0.05)
"

python3 -c "$prelude
early, closed = [os.open(name, os.O_RDONLY) for name in ('h/early', 'h/closed')]
open('opened', 'w')
await_file('truncated')
late = os.open('h/late', os.O_RDONLY)
os.close(os.open('h/closed', os.O_RDONLY))
for step in 'truncated', 'restarted', 'written':
    await_file(step)
    print(*[os.pread(file, 9, 0) for file in (early, closed, late)], flush=True)" >seen & reader=$!
soon test -e opened

python3 -c "$prelude
*_, late = [os.open(name, os.O_WRONLY | os.O_TRUNC) for name in ('h/early', 'h/closed', 'h/late')]
open('truncated', 'w')
await_file('write')
os.write(late, b'new')
open('written', 'w')
await_file('end')" &
soon test -s seen

restart
holds o/late old
touch restarted
soon sh -c '[ $(wc -l <seen) = 2 ]'
touch write
wait $reader
equal "$(<seen)" "b'old\n' b'' b''
b'old\n' b'' b''
b'old\n' b'' b'new'"
