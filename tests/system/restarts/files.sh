# Open files, working directories, mounts, mappings and watches carry on over a restart.
mkdir h/app h/app/nested h/backup/node/n volume
for name in conf gone moved unlinked truncated mode untouched; do echo v1 >h/app/$name; done
printf ........ >h/mapped
head -c 1000000 /dev/urandom >dump && soon cp dump h/backup/node/n/backup
mount --bind h/app volume
mount -t tmpfs none h/app/nested && echo inner >h/app/nested/f
cat h/app/{conf,gone,moved} >/dev/null && never test -e h/app/new

exec 3<h/app/conf 4<>h/app/unlinked 5>>h/log 6>h/app/truncated
exec 7<h/backup/node/n/snapshots/latest/stream
rm h/app/unlinked
echo one >&5
(cd h/app && eval "$until_go" && cat conf && /bin/pwd) >cwd.out 6>&- & in_cwd=$!
python3 - 6>&- <<'END' & mapper=$!
import mmap, os, time
page = mmap.mmap(os.open("h/mapped", os.O_RDWR), 8)
page[0:1] = b"a"
open("mapped", "w").close()
while not os.path.exists("go"):
    time.sleep(0.1)
page[1:2] = b"b"
page.flush()
END
inotifywait -m -e close_write,delete,move,attrib --format '%e %f' h/app >events.log 2>&1 6>&- &
soon grep established events.log
soon test -e mapped
first_keeper=$(keeper)

stop
echo v2 >o/app/conf; echo v2 >o/app/new; rm o/app/gone; mv o/app/moved o/app/arrived
chmod 600 o/app/mode
printf z | dd of=o/mapped bs=1 seek=7 conv=notrunc status=none
# Calls made in the pause wait, and then see these changes.
cat volume/conf h/app/new >paused.out 6>&- & reader=$!
start
wait $reader
equal "$(cat paused.out)" $'v2\nv2'
for event in 'CLOSE conf' 'CLOSE new' 'DELETE gone' 'MOVED_TO arrived' 'ATTRIB mode'; do
    soon grep "$event" events.log
done

restart
touch go
wait $in_cwd; wait $mapper
equal "$(cat cwd.out)" $'v2\n'"$work/h/app"
equal "$(cat <&3) $(cat <&4) $(cat o/mapped) $(cat h/app/nested/f)" "v2 v1 ab.....z inner"
equal "$(ls h/app | xargs)" "arrived conf mode nested new truncated untouched"
never test -e h/app/gone -o -e h/app/moved
never grep untouched events.log
cmp dump - <&7
echo two >&5; echo >&6
equal "$(cat o/log) $(wc -c <o/app/truncated)" $'one\ntwo 1'
echo v3 >o/app/conf
soon holds volume/conf v3
soon not kill -0 "$first_keeper"

# A backup stream fails, and leaves no snapshot.
exec 8>h/backup/node/n/backup
echo half >&8
restart
fails_with 'Input/output error' eval 'echo rest >&8'
exec 8>&-
equal "$(ls o/backup/node/n/snapshots | wc -l)" 1

# The changelog has the replica upgraded before the next run in a `backup` directory.
if [[ $release && $kind = observer ]]; then
    kill "${pid[o]}"
    wait "${pid[o]}"
    launch o 3>&- 4>&- 5>&- 6>&- 7>&-
    soon is_ready o
    soon is_ready h
fi

# No part of a slow copy into a `backup` directory is a good snapshot.
mkdir h/backup/node/d && rm -f h/backup/node/d/backup && mkdir h/backup/node/d/backup
python3 - <<'END' & copier=$!
import os, pathlib, time
pathlib.Path("h/backup/node/d/backup/first").write_text("1")
open("copying", "w").close()
while not os.path.exists("restarted"):
    time.sleep(0.1)
time.sleep(4)
pathlib.Path("h/backup/node/d/backup/second").write_text("2")
END
soon test -e copying
restart
touch restarted
wait $copier
soon sh -c 'cat o/backup/node/d/snapshots/*/files/second'
equal "$(cat $(dirname o/backup/node/d/snapshots/*/files/second)/{first,second})" 12
equal "$(jq -r .state o/backup/node/d/snapshots/*/manifest | uniq)" suspect
