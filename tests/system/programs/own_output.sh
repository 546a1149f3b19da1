# A command does not read the old contents of its own output.
mkdir -m 777 local o/{plain,atomic}
keepfs role o/atomic --atomic
chmod 755 .
mkfifo began go

# Prints what a user's script leaves in a list that had a key which is gone.
rebuilt() {
    rm -f "$1"/*
    (cd "$1" && setpriv --reuid 1000 --regid 1000 --clear-groups $shell -ec "
        echo alice >a.pub; printf 'alice\nmallory\n' >all.pub; cat all.pub >/dev/null
        $script; :" 3<&-) || echo "exit code $?"
    cat "$2/all.pub"
}

while read -r script <&3; do
    for shell in bash dash; do
        expected=$(rebuilt local local)
        for place in plain atomic; do
            equal "$script in $place: $(rebuilt h/$place o/$place)" "$script in $place: $expected"
        done
    done
done 3<<'END'
sort -u *.pub >all.pub
{ sort all.pub; } >all.pub
{ cat *.pub | sort -u; } >all.pub
{ sleep 0.3; grep -h . *.pub | cat; } >all.pub
{ wc -c <all.pub; } >all.pub
{ cat <>all.pub | wc -l; } >all.pub
{ cp all.pub copy; cat copy a.pub; } >all.pub
{ /usr/bin/python3 -Sc 'import shutil; shutil.copyfile("all.pub", "copy")'; cat copy a.pub; } >all.pub
( flock 9; sort -u *.pub >&9 ) 9>all.pub
END

# Only this host finds a slow writer's file empty. A reader goes on with what is written later.
echo old >h/plain/slow
sh -c ': <began; : <go; echo new' >h/plain/slow & writer=$!
: >began
exec 4<h/plain/slow
equal "$(cat <&4),$(stat -c %s h/plain/slow),$(cat o/plain/slow)" ,0,old
: >go
wait $writer
equal "$(cat <&4),$(cat h/plain/slow),$(cat o/plain/slow)" new,new,new

# A truncation that waits hides no later save, and one that fails takes nothing away.
sh -c ': <began; : <go' >h/plain/slow & writer=$!
: >began
equal "$(cat h/plain/slow)" ''
echo saved >o/plain/slow
equal "$(cat h/plain/slow)" saved
: >go
wait $writer

sh -c ': <began; : <go; echo refused' >h/plain/slow 2>error & writer=$!
: >began
sent() { /usr/bin/python3 -Sc 'import os; os.sendfile(1, 0, 0, 99)' <h/plain/slow | od -An -c | xargs; }
equal "$(sent)" ''
/usr/bin/python3 -Sc 'import os; os.setxattr("o/plain/slow", "user.keepfs.fence", b"/plain/a.pub")'
: >go
never wait $writer
equal "$(stat -c %s h/plain/slow),$(sent),$(cat h/plain/slow)" '6,s a v e d n,saved'
