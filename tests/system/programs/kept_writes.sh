# Neither a draft nor a deferred removal erases what others have written since it began.
mkdir o/d
keepfs role o/d --atomic
mkfifo began go

# Starts a service whose output is the file $1. It prints a line, and runs $2 before it ends.
serve() {
    sh -c "echo started; : <began; : <go; ${2-}" >"$1" & service=$!
    : >began
}
end_service() { : >go; wait $service; }

for old in none '' 'a long line of the old log'; do
    for ending in : 'sync h/d/log' 'chmod 600 h/d/log' 'ln -f h/d/log h/d/link'; do
        rm -f h/d/{log,link}
        [ "$old" = none ] || printf %s "$old" >h/d/log
        serve h/d/log "$ending"
        echo one >>o/d/log
        echo two >>h/d/log
        end_service
        equal "$old, $ending: $(xargs <o/d/log)" "$old, $ending: started one two"
        cmp h/d/log o/d/log
    done
done

# A longer overwrite is no append.
echo old >h/d/log
serve h/d/log
echo another-long-version 1<>o/d/log
end_service
holds o/d/log started

for change in 'echo another-long-version 1<>o/d/log:started' 'echo one >>o/d/log:started one'; do
    echo old >h/d/log
    serve h/d/log
    restart
    eval "${change%:*}"
    end_service
    equal "$(xargs <o/d/log)" "${change#*:}"
done

# The appends count toward the size limit of each write.
serve h/d/log 'head -c 600000 /dev/zero || touch refused' 2>/dev/null
head -c 500000 /dev/zero >>o/d/log
end_service || :
test -e refused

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
