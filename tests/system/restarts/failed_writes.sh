# After a failed first write, a file has its old or its new contents.
keepfs limits --at o.data --file-size 8KiB >/dev/null
mkdir h/full h/lock/q
keepfs limits o/full --size 4KiB >/dev/null
head -c 5000 /dev/zero >medium
head -c 9000 /dev/zero >large
# RELEASE comes after `close` has returned, but before this later write.
is_old() { echo >h/later; holds "o/$1" old; }

echo old | tee h/{file,full/file,fenced} >/dev/null
setfattr -n user.keepfs.fence -v /lock/q h/fenced
for failure in 'file large too large' 'full/file medium quota' 'fenced medium No locks'; do
    read -r file input message <<<"$failure"
    for writer in 'cat $input >$f' 'cp $input $f' 'dd if=$input of=$f bs=1M' \
        '{ cat $input || :; echo rest; } >$f' '{ cat $input || { sync $f; false; }; } >$f' \
        'flock $f sh -c "cat $input >$f"' '(flock 9; cat $input >$f) 9>$f' \
        'python3 -c "with open(\"$f\", \"w\") as f: f.write(open(\"$input\").read())"'; do
        f=h/$file fails_with "$message" eval "$writer"
        is_old $file || fail "$writer has changed $file"
    done
done

# The same write can be repeated, and still replaces the file.
exec 3>h/fenced
fails_with 'No locks' eval 'echo 1 >&3'
touch h/lock/q/me
fails_with 'Input/output error' eval 'echo 2 >&3'
echo 1 >&3
echo 2 >&3
exec 3>&-
equal "$(xargs <o/fenced)" '1 2'

# One write times out, and one is refused after the lease. The session resumes before they close.
echo old | tee h/{early,late,absent} >/dev/null
exec 3>h/early 4>h/late
cut_off
never echo new >&3
never echo new >&4
signal_others CONT
soon is_ready h
exec 3>&- 4>&-
is_old early || holds o/early new
is_old late || holds o/late new

# The keeper fails this one. Without a quorum, the session outlasts the daemon.
KEEPFS_OP_TIMEOUT=3s restart
exec 3>h/absent
cut_off
stop
never echo new >&3
launch h --persistent-mount 3>&-
signal_others CONT
soon is_ready h
exec 3>&-
is_old absent
