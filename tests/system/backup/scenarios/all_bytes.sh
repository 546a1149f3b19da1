# Sources whose metadata does not show all of their data.
. "$here/../backup/scenarios/common.sh"

# A service has stored to a mapping, and does so again after a backup.
truncate -s 16M disk
mkfs.ext4 -q disk
mount -m -o loop disk srv
mkfifo go
echo ... >srv/state
/usr/bin/python3 -c 'import mmap, os
state = mmap.mmap(os.open("srv/state", os.O_RDWR), 0)
state[:3] = b"old"
open("go").read()
state[:3] = b"new"' &
service=$!
soon holds srv/state old

# One file has contents, but a size of 0.
touch srv/{empty,unsized}
mount --bind /proc/version srv/unsized

# An increment may save most files, and a full archive may exclude some.
mkdir src
for n in {0..9}; do seq 2000 >src/$n; done
touch src/{a..e}.tmp
node tar 'stream keep="last 1"'
archive() { # KIND ARCHIVES_THAT_STAY
    backup store tar -- tar -cJ -g state --exclude '*.tmp' src
    equal "$(jq -r .kind $nodes/tar/snapshots/latest/manifest)" $1
    backup prune tar
    equal "$(grep -c ^stays $nodes/tar/prune)" $2
}
# A run reads a file of the last seconds in any case, and tar would save it twice.
sleep 3.1

archive full 1
for stays in 2 3; do
    touch src/{0..8}
    archive increment $stays
done
mv src/a.tmp src/new.tmp
rm state
archive full 1
touch src/{1..9}
archive increment 2

# Neither another source's full archive nor a new prefix hides the base of an increment.
mkdir other
touch other/file
node two 'stream keep="last 1" size_check=no'
node dated 'stream keep="last 1"'
for directory in src other src; do backup store two -- tar -c -g $directory.state $directory; done
for day in mon tue; do backup store dated -- tar -c -g dated.state --transform s,^,$day/, src; done
equal "$(going two) $(going dated)" '0 0'

# Nor does it if most files have changed, but are small.
node small 'stream keep="last 1"'
head -c 1M /dev/urandom >other/large
sleep 0.1
for day in mon tue; do
    touch other/{file,second}
    backup store small -- tar -c -g small.state --transform s,^,$day/, other
    sleep 0.1
done
equal "$(going small)" 0

node app "increment path=$work/srv"
backup run app
: >go
wait $service
backup run app
backup restore app:$work/srv back
holds back/state new
holds back/unsized "$(cat /proc/version)"
test -f back/empty -a ! -s back/empty

# The compressor of a dump that has died ends well.
printf -- '-- %s\n' 'PostgreSQL database dump'{,' complete'} >dump
for compress in xz bzip2 lz4 lzip; do
    node $compress 'stream keep="last 1"'
    $compress <dump | backup store $compress
    head -n 1 dump | $compress | fails_with 'pg_dump stream is truncated' backup store $compress
    equal "$(going $compress)" 0
done
