# Renewed observers keep their jobs, scopes and backups over rotations of the key.
. "$here/rotation_steps.sh"

# Runs `finish` at a terminal, and types $1.
finish_typing() {
    python3 -c 'import contextlib, os, subprocess, sys
keyboard, terminal = os.openpty()
os.write(keyboard, sys.argv[1].encode() + b"\n")
code = subprocess.run(sys.argv[2:], stdin=terminal, stderr=terminal).returncode
os.close(terminal)
# The output arrives late, and EIO follows its end.
with contextlib.suppress(OSError):
    while text := os.read(keyboard, 65536): sys.stdout.buffer.write(text)
sys.exit(code)' "$1" keepfs key rotate finish key >step.log
}
client() { keepfs "$@" --cluster 127.0.0.1:7002 --state client; }
back_up() { keepfs backup run db --at "$work/h" >>backups.log; }
everything_works() {
    echo "$1" >h/own/f
    holds scoped/own/f "$1"
    echo "$1" >scoped/own/g
    fails_with 'Permission denied' touch scoped/other/f
    equal "$(client file cat /own/g)" "$1"
    soon back_up
}

mkdir o/{own,other} source
echo data >source/f
restart --backups --lost-lock stop
soon test -e o/backup/strategy/.observer-h
mkdir h/backup/node/db
echo "path = $work/source" >h/backup/node/db/strategy
observe scoped "$(new_token --write /own --read /other)"
observe stopped "$(new_token)"
observe left "$(new_token)"
keepfs file ls / --cluster "$(new_token)" --state client --name batch >/dev/null
everything_works before

flock h/own/job sh -c "$until_go" & job=$!
keepfs lock --cluster 127.0.0.1:7002 --state client /own/batch -- sh -c "$until_go" & batch=$!
soon queued /own/job 1
soon queued /own/batch 1
grants=$(attribute token o/own/job; attribute token o/own/batch)
kill "${pid[stopped]}"
wait "${pid[stopped]}"

: there is nothing to renew yet
fails_with 'no rotation is under way' keepfs key renew --at "$work/h"
fails_with 'a replica needs no renewal' keepfs key renew --at "$work/o"
fails_with 'no certificate' keepfs key renew --state typo
never test -e typo
cp key old-key

: a renewal works before and after the switch, which by itself cuts off nobody
rotate begin
keepfs key renew --at "$work/scoped"
rotate switch
everything_works switched

cp key switched-key
never finish_typing n
grep -F "jobs: h ($work/h), left ($work/left), stopped ($work/stopped)" step.log
grep 'with --cluster.*: batch' step.log
cmp key switched-key

for _ in 1 2; do keepfs key renew --at "$work/h"; done
client key renew
chown -R nobody stopped.data
keepfs key renew --state stopped.data
equal "$(stat -c '%U %a' stopped.data/certificate)" 'nobody 600'
chown -R root stopped.data
observe fresh "$(new_token)"

: a script is not asked
rotate finish
grep -x ".*cuts off.*jobs: left ($work/left), stopped ($work/stopped)" step.log
is_refused left
observe stopped 127.0.0.1:7002
everything_works finished
restart --backups --lost-lock stop

: a replica with the old key is no longer trusted
keepfs serve --name x --data x.data --key old-key --listen 127.0.0.1:7009 \
    --bootstrap x=127.0.0.1:7009 >x.log 2>&1 & pid[x]=$!
soon keepfs status x.data
for state in h.data fresh.data client; do
    mkdir "copy-$state" && cp "$state/certificate" "copy-$state"
    fails_with 'certificate is not of this cluster' \
        keepfs file ls / --cluster 127.0.0.1:7009 --state "copy-$state"
done
kill "${pid[x]}"

: a fresh token brings back the observer that was cut off
fails_with 'missed a key rotation' keepfs key renew --state left.data
soon not grep -w left o/.keepfs/sessions
(umask 077; new_token --name left >left.token)
observe left --token-file left.token

: a second rotation, at a terminal
rotate begin
rotate switch
for host in h scoped stopped fresh left; do keepfs key renew --at "$work/$host"; done
client key renew
finish_typing y
never grep jobs: step.log
soon has_loaded 6
everything_works again

equal "$(attribute token o/own/job; attribute token o/own/batch)" "$grants"
touch go
wait $job
wait $batch
soon keepfs status --check "$work/o"

: a rotation that is given up cuts off nobody, and asks nothing
soon not grep batch o/.keepfs/sessions
rotate begin
keepfs key renew --at "$work/h"
finish_typing n
soon has_loaded 8
everything_works unchanged

: a clone shares the record of its original, and is named although that is renewed
cp -r fresh.data clone.data
unshare --mount sh -c "umount -l $work/fresh
    exec keepfs mount --state clone.data 127.0.0.1:7002 $work/fresh" >clone.log 2>&1 & clone=$!
soon grep -x ready clone.log
rotate begin
rotate switch
for host in h fresh; do keepfs key renew --at "$work/$host"; done
never finish_typing n
grep 'the clones.*: fresh' step.log
kill "${pid[fresh]}"
wait "${pid[fresh]}"
soon eval '[ "$(grep -cw fresh o/.keepfs/sessions)" = 1 ]'
rotate finish
grep "jobs: .*fresh ($work/fresh)" step.log
soon is_gone $clone

: the token still decides
keepfs token revoke --at o.data "$token"
is_refused h
