# A restart does not change what a reader sees of a truncation that waits for its first write.
for name in late early; do echo old >h/$name; done
prelude="import os, time
def await_file(name):
    while not os.path.exists(name): time.sleep(0.05)
"

python3 -c "$prelude
early = os.open('h/early', os.O_RDONLY)
open('opened', 'w')
await_file('truncated')
late = os.open('h/late', os.O_RDONLY)
for step in 'truncated', 'restarted', 'written':
    await_file(step)
    print(os.pread(early, 9, 0), os.pread(late, 9, 0), flush=True)" >seen & reader=$!
soon test -e opened

python3 -c "$prelude
early, late = [os.open(name, os.O_WRONLY | os.O_TRUNC) for name in ('h/early', 'h/late')]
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
equal "$(<seen)" "b'old\n' b''
b'old\n' b''
b'old\n' b'new'"
