# The keeper has the waiting calls resent once, and a fatal signal ends them meanwhile.
touch h/file h/lck
exec 5<o/lck
flock 5
flock h/lck true 5<&- & waiter=$!
soon queued /lck 2
strace -xx -e trace=write,writev -o trace -p "$(keeper)" 2>strace.log & tracer=$!
soon grep attached strace.log

stop
echo once >>h/file & writer=$!
timeout 0.5 cat h/file || code=$?
equal $code 124
start
grep -q 'taken over with its open files' h.log

flock -u 5
for process in $waiter $writer $tracer; do wait $process; done
holds h/file once
# The first only shows that the kernel can resend, before the keeper has read any request.
equal "$(grep -cF '\x10\x00\x00\x00\x07\x00\x00\x00' trace)" 2
