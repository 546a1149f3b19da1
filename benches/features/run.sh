#!/bin/bash
# Times the features of keepfs, through each interface, beside what a user would pick instead.
#
# Usage, as root: benches/features/run.sh KEEPFS [--list] [GROUP | ROW]...
#
# A GROUP is a file in rows/, such as `http`. A ROW is a name or a pattern, such as '*-cluster'.
# Without either, all rows run. --list only prints their names.
#
#   ROUNDS  How often each row runs: 3 by default
#   SEED    The seed of the inputs and the pauses: 1 by default
#   SIZE    The size of the inputs in percent: 100 by default
#
# Installs Debian's packages of the peers. For other versions, put the programs first in PATH.
# Everything runs in namespaces of its own, with its data in $TMPDIR, which must be on ext4.
# Prints Markdown, which docs/performance.md explains, and exits with 1 if a row has failed.
set -euo pipefail
here=$(dirname "$(realpath "$0")")

if [[ ! -f ${1-} || ! -x $1 ]]; then
    sed -n '2,/^set /s/^# \?//p' "$0" >&2
    exit 2
fi

"$here/../../.ci/install-packages" borgbackup curl e2fsprogs etcd-client etcd-server fuse3 git \
    inotify-tools iproute2 jq python3 restic rsync sqlite3 zookeeper >&2

work=$(mktemp -d)
trap 'chattr -i "$work"/k/? 2>/dev/null || :; rm -rf --one-file-system "$work"' EXIT
mkdir "$work/bin"
ln -s "$(realpath "$1")" "$work/bin/keepfs"
unshare --net --pid --kill-child --mount-proc --wd "$work" bash "$here/table.sh" "${@:2}"
