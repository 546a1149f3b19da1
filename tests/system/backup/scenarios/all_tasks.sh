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
