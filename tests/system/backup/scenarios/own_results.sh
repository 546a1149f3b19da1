# A request is answered with its own result, whatever the node's files say of other jobs.
. "$here/../backup/scenarios/common.sh"
node web "full name=bad command='echo earlier >&2; false'
full name=first command='touch $work/began; $until_go; exit 7'
full name=second command='until [ -e $work/end ]; do sleep 0.1; done; seq 3'"
# Expects the reason $1 from a request, and nothing of an earlier job.
refuses() {
    fails_with "$@"
    never prints earlier "${@:2}"
}

fails_with earlier backup run web bad
refuses 'no run to cancel' backup run web cancel
refuses 'name is empty' backup run web ''
refuses 'no strategy absent' backup run web absent
equal "$(backup run web absent --json | jq -r .result | cut -c -8 || :)" 'failed: '
fails_with 'nowhere' backup run nowhere

# A writer gets an errno, and finds the reason in the file.
for file in run prune drill; do
    fails_with 'Invalid argument' bash -c "echo wrong >$nodes/web/$file"
    grep -q '^failed: .*wrong' $nodes/web/$file
done

# The next job has begun before the first one's report is read.
backup run web first >first &
requester=$!
soon test -e began
backup run web second >second &
soon eval '(($(ls o/backup/.orders | wc -l) == 2))'
touch go
never wait $requester
grep -q '^failed: .*exit code 7' first
touch end
wait $!
equal "$(tail -n 1 second)" ok

# No host takes the request.
echo gone >$nodes/web/host
for command in run prune drill; do refuses 'no replica runs' backup $command web; done
