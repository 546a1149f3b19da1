# A connection works with this build and with the release, whichever of them has answered its INIT.
uses_connection() {
    setfattr -n user.daemon -v "$1" h/file
    equal "$(getfattr --only-values -n user.daemon h/file)" "$1"

    touch -d @-1.75 h/file
    equal "$(stat -c %.2Y h/file)" -1.75

    # The opcode of this call depends on the protocol's version.
    python3 -c 'import os; assert os.copy_file_range(0, 1, 1 << 30) == 4' <h/whole/file >"h/$1"
    holds "h/$1" one

    never flock -n h/file true
}
takes_over() {
    restart 3<&-
    uses_connection "$1"
}

mkdir h/whole && keepfs role h/whole --atomic
echo one >h/whole/file
touch h/file

exec 3<h/file
flock 3
takes_over upgraded
exec 3<&-

keepfs stop "$work/h"
wait "${pid[h]}"
start

exec 3<h/file
flock 3
uses_connection mounted
RELEASE=$release takes_over rolled_back
takes_over upgraded_again
equal "$(grep -c 'taken over with its open files' h.log)" 3
never grep 'Not Implemented' h.log
