#!/bin/bash
# Runs the one job of a crontab under the real cron, and passes on its output and exit code. The job
# is moved to `@reboot`, so that it starts at once. The caller must have a /run of its own.
#
# Usage: unshare --mount bash cron.sh USER < CRONTAB
set -euo pipefail
PATH=$PATH:/usr/sbin
user=$1
table=$(cat)
job=/var/spool/job

# cron must find none of this machine's jobs.
mount -t tmpfs -o mode=755 none /var/spool
[ ! -e /etc/cron.d ] || mount -t tmpfs -o mode=755 none /etc/cron.d
[ ! -e /etc/crontab ] || mount --bind /dev/null /etc/crontab
mkdir -p /var/spool/cron/crontabs $job
mkfifo $job/code
chown -R "$user" $job

# The first call checks the real schedule.
crontab -u "$user" - <<<"$table"
sed -E "s,^([0-9*]\S*)( +\S+){4} +(.*),@reboot (\3) >$job/output 2>\&1; echo \$? >$job/code," \
    <<<"$table" | crontab -u "$user" -

rm -f /run/crond.reboot
cron -f &
trap 'kill $!; wait' EXIT

read -r -t 120 code <>$job/code
cat $job/output
exit "$code"
