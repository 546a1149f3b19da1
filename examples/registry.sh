#!/bin/sh
# Registers a service in a directory while it runs, so that `ls` lists all instances. The entry is
# removed when the process exits, for any reason. It returns by itself after an outage.
#
#   examples/registry.sh /keep/services/web 10.0.0.7:80 /usr/local/bin/web
[ $# -ge 3 ] || { echo "usage: $0 DIRECTORY ADDRESS COMMAND..." >&2; exit 2; }
directory=$1 address=$2
shift 2
mkdir -p "$directory" && keepfs role "$directory" ephemeral --bind process --reregister
: >"$directory/$address" && exec "$@"
