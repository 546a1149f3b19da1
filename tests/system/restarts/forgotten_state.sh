# What a daemon knows of its writers and readers outlasts a restart.
mkdir o/d
soon keepfs role o/d --atomic
for name in installed piped finished private; do echo old >h/d/$name; done

# `install` has removed the old file, and has yet to create the new one.
ln -s "$(python3 -c 'import sys; print(sys.executable)')" install
./install -c '
import os
os.unlink("h/d/installed")
open("removed", "w").close(), open("resume").read()
os.write(os.open("h/d/installed", os.O_WRONLY | os.O_CREAT | os.O_EXCL), b"new")' & installer=$!
mkfifo resume
soon test -e removed
stop
echo >resume
start
wait $installer
holds o/d/installed new

# A removal that nothing follows does not undo what another host saves during the restart.
./install -c 'import os; os.unlink("h/d/installed")'
stop
echo mine >o/d/installed
start
sleep 4
holds o/d/installed mine

# Nor does one whose thread goes on, even if the save came before the stop.
rm removed
./install -c '
import os
os.unlink("h/d/installed")
open("removed", "w").close(), open("resume").read()
os.mkdir("h/d/other")' & installer=$!
soon test -e removed
echo newer >o/d/installed
stop
echo >resume
start
wait $installer
holds o/d/installed newer

# A producer that is killed after the restart drops its draft, and one that finishes does not.
printf '#!/bin/bash\necho $$ >$1.pid; echo half; read <$1.fifo\n' >generate
chmod +x generate
mkfifo piped.fifo finished.fifo
bash -c './generate piped | tee piped.seen >h/d/piped' & piped=$!
bash -c './generate finished | tee finished.seen >h/d/finished' & finished=$!
soon test -s piped.seen -a -s finished.seen
restart
kill -9 "$(<piped.pid)"
echo >finished.fifo
wait $piped $finished || :
soon holds o/d/finished half
holds o/d/piped old

# The warning stays until the file is saved.
restart
soon grep -q '/d/piped was not saved' h/.keepfs/status
echo new >h/d/piped
soon not grep -q 'not saved' h/.keepfs/status

# A user who opens the file after another host's draft has become private never reads that draft.
chmod 755 .
for leave in : restart; do
    rm -f o/d/private opened go closed
    echo public >o/d/private
    mkfifo -m 666 go
    python3 -Sc '
import os
fd = os.open("o/d/private", os.O_WRONLY | os.O_TRUNC)
os.fchmod(fd, 0o600)
open("closed", "w").close(), open("resume").read()
os.write(fd, b"secret"), os.close(fd)' & writer=$!
    soon test -e closed
    setpriv --reuid 1000 --regid 1000 --clear-groups sh -c \
        'exec 3<h/d/private; echo yes; read line <go; cat <&3' >opened 2>&1 & reader=$!
    soon test -s opened
    holds opened yes
    $leave
    echo >resume
    wait $writer
    echo >go
    never wait $reader
    grep -q 'Permission denied' opened
done
