# A ticket whose `open` or first write fails does not block its queue.
mkdir h/lock/q
mkfifo now && exec 7<>now

# Crashes after the ticket is recorded as held, and before its taker has the reply.
crash_in_reply() { crash_at TicketGranted "$@"; recorded 2 1; start; }
take() { (: >h/lock/q/me && rm h/lock/q/me) 2>>taker.log & }

crash_in_reply take
soon queued /lock/q 0

touch o/lock/q/first
take
soon recorded 4 1
crash_in_reply rm o/lock/q/first
soon queued /lock/q 0

# A crash between the two requests of one `open` does not cost the taker its ticket. On one core the
# daemon has one request thread, whose pause leaves the second request unread.
restart_on_one_core
hold() { (echo $BASHPID >h/lock/q/me && : >holds && read -r -n 1 -u 7) & }
touch o/lock/q/first
arm CreateDispatched pause
crash_at TicketQueued hold
rm o/lock/q/first
start
soon test -e holds
soon flock h/later true
queued /lock/q 1
printf x >&7
soon queued /lock/q 0

# A guard would pause the taker before its write fails.
export KEEPFS_LOST_LOCK=ignore
restart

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
crash_at WriteDispatched begin_write
signal_others CONT
start
never wait $taker
soon queued /lock/q 0
