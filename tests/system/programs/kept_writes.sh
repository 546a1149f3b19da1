# Neither a draft nor a deferred removal erases a write that has succeeded since it began.
mkdir o/d
keepfs role o/d --atomic
mkfifo began go

# Starts a service whose output is the file $1. It prints a line, and runs $2 before it ends.
serve() {
    sh -c "echo started; : <began; : <go; ${2-}" >"$1" & service=$!
    : >began
}
end_service() { : >go; wait $service; }

# An append that the draft would erase fails. Once that is published, it succeeds.
for old in none '' 'a long line of the old log'; do
    for host in o h; do
        rm -f h/d/log
        [ "$old" = none ] || printf %s "$old" >h/d/log
        serve h/d/log
        # A host that learns of the draft only with its own commit gives EIO, and not EBUSY.
        fails_with 'write error' bash -c "echo refused >>$host/d/log"
        end_service
        echo kept >>$host/d/log
        equal "$old, $host: $(xargs <o/d/log)" "$old, $host: started kept"
    done
done

# So it is for a descriptor that is older than the draft, and after a restart.
exec 3>>o/d/log
serve h/d/log 3>&-
restart 3>&-
fails_with 'busy' bash -c 'echo refused >&3'
fails_with 'busy' bash -c 'echo refused >>h/d/log'
end_service
echo kept >&3
exec 3>&-
equal "$(xargs <o/d/log)" 'started kept'

# The draft's own script can append.
serve h/d/log 'echo own >>h/d/log'
end_service
equal "$(xargs <o/d/log)" 'started own'

# A script that truncates its file twice leaves nothing behind that would refuse an append.
for round in {1..20}; do
    sh -c '{ echo one; echo two >h/d/log; } >h/d/log'
    echo three >>o/d/log
    sh -c "echo one >h/d/new$round 2>h/d/new$round"
    echo two >>o/d/new$round
    sh -c 'exec >h/d/log; echo one; exec >h/d/log; echo two'
    echo three >>o/d/log
done

# A draft that is only a truncation keeps appends.
sh -c ': <began; : <go' >h/d/log & service=$!
: >began
echo one >>o/d/log
echo two >>h/d/log
end_service
equal "$(xargs <o/d/log)" 'one two'

# A draft that is dropped refuses none.
serve h/d/log 'kill -KILL $$'
end_service || :
echo three >>h/d/log
soon sh -c 'echo four >>o/d/log'
equal "$(xargs <o/d/log)" 'one two three four'

# Of two saves, the later close still wins whole.
serve h/d/log
seq 2000 >o/d/log
end_service
holds o/d/log started

# `install` removes a file, and then does something else than to replace it.
ln -s /usr/bin/python3 install
remove() {
    ./install -Sc 'import os; os.unlink("h/d/f"); open("began").read(); open("go").read()
os.mkdir("h/d/other"); os.rmdir("h/d/other")' & remover=$!
    : >began
}
end_removal() { : >go; wait $remover; }

echo old >h/d/f
remove
end_removal
never test -e o/d/f

for host in o h; do
    echo old >h/d/f
    remove
    echo saved >$host/d/f
    end_removal
    holds o/d/f saved
done

remove
exec 3>o/d/f
echo drafted >&3
end_removal
exec 3>&-
holds h/d/f drafted
never grep 'd/f was not saved' h.log
