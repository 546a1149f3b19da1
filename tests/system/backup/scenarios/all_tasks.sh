# A run without a task's name leaves no task out, and one with a name runs no other.
. "$here/../backup/scenarios/common.sh"
mkdir srv
echo data >srv/file
node web "auto path=$work/srv
full name=app command='seq 5'"

backup run web
equal "$(count web)" 2
backup run web app
equal "$(count web)" 3
backup run web auto
equal "$(count web)" 4
backup run web 'all tasks'
equal "$(count web)" 6
backup run web full
equal "$(count web)" 8

# A name with a source runs one task, even if others have that name.
mkdir srv/sub
node same "auto path=$work/srv
auto path=$work/srv/sub
auto command='seq 5'"
backup run same "auto $work/srv"
equal "$(count same)" 1
backup run same 'auto seq 5'
equal "$(count same)" 2
fails_with 'no strategy' backup run same 'auto seq'

# A task without a backup does not hide those of the others, except in the age for monitoring.
prints 'ago, partial' backup status same
never prints partial backup status web
equal "$(backup status same --json | jq '.[0].age_seconds' || :)" null
node new "auto path=$work/srv"
prints never backup status new

# Each task keeps its kind, unless the request names one.
node whole "full path=$work/srv"
node light "auto path=$work/srv"
for _ in 1 2; do backup run whole; backup run light; done >/dev/null
backup run whole increment
equal "$(backup list whole --json | jq -r '.[].kind' | xargs)" 'full full increment'
equal "$(backup list light --json | jq -r '.[].kind' | xargs)" 'full increment'

# A request that starts nothing does not print the last run's `ok`.
fails_with 'name is empty' backup run web ''
fails_with 'no run to cancel' backup run web cancel
equal "$(backup run web '' 2>/dev/null || :)" ''
fails_with 'failed: this node has no strategy' backup run web absent
equal "$(count web)" 8

# A prune reports its end, even if there is no snapshot.
node empty ''
equal "$(backup prune empty | tail -n 1)" ok
equal "$(backup prune empty --dry-run | tail -n 1)" ok
