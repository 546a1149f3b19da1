# A ticket whose `open` or first write fails does not block its queue.
mkdir h/lock/q
mkfifo now && exec 7<>now

# Crashes after the ticket is recorded as held, and before its taker has the reply.
crash_in_reply() {
    strace -f -o /dev/null -P /dev/fuse -e trace=writev -e inject=writev:delay_enter=1s \
        -p "${pid[h]}" 2>strace.log &
    soon grep attached strace.log
    "$@"
    soon recorded 2 1
    crash
    rm strace.log
    start
}
take() { (: >h/lock/q/me && rm h/lock/q/me) 2>>taker.log & }

crash_in_reply take
soon queued /lock/q 0

touch o/lock/q/first
take
soon recorded 4 1
crash_in_reply rm o/lock/q/first
soon queued /lock/q 0

# A crash between the two requests of one `open` does not cost the taker its ticket. If the crash comes
# over a second late, the daemon has read the second request, which then fails.
crash_after_first_request() {
    touch o/lock/q/first
    rm -f replies strace.log
    strace -f -o replies -P /dev/fuse -e trace=read,writev -e inject=read:delay_enter=1s \
        -p "${pid[h]}" 2>strace.log &
    soon grep attached strace.log
    (echo $BASHPID >h/lock/q/me && : >holds && read -r -n 1 -u 7) & taker=$!
    soon grep -F '\214\377\377\377' replies # ESTALE
    crash
    rm o/lock/q/first
    start
    soon eval 'test -e holds || ! kill -0 $taker'
}
for _ in {1..5}; do
    crash_after_first_request
    [ ! -e holds ] || break
    soon queued /lock/q 0
done
test -e holds
soon flock h/later true
queued /lock/q 1
printf x >&7
soon queued /lock/q 0

# Starts `echo $$ >ticket`, and cuts the host off between the open and the write.
begin_write() {
    rm -f opened writes
    ({ : >opened; read -r -n 1 -u 7; : >writes; echo $BASHPID; } >h/lock/q/me; exit) & taker=$!
    soon test -e opened
    cut_off
    printf x >&7
    soon test -e writes
}

begin_write
never wait $taker
signal_others CONT
soon queued /lock/q 0

soon is_ready h
begin_write
soon in_state SD $taker
df h >/dev/null # The daemon reads requests in order.
crash
signal_others CONT
start
never wait $taker
soon queued /lock/q 0
