#!/bin/sh
# Runs a daily job on one host. Put it in every host's crontab. If the job fails or its host dies,
# another host retries it. `cat /keep/once/report` shows which host ran it.
#
#   examples/nightly_job.sh /keep report /usr/local/bin/report --full
[ $# -ge 3 ] || { echo "usage: $0 MOUNT NAME COMMAND..." >&2; exit 2; }
mount=$1 name=$2
shift 2
# `keepfs install` puts the program there, and cron does not search it.
PATH=$PATH:/usr/local/bin
exec keepfs once "$name" --at "$mount" --per day --retry --wait-online -- "$@"
