#!/bin/sh
# Publishes a configuration directory to all hosts atomically: the name is a symbolic link, which is
# replaced once the new copy is complete. A lock serializes concurrent pushes. Any user who can
# write to the directory can push, so those users must trust each other. The copy is world-readable,
# except for files that were private to their owner. An old copy pushed by another user is removed
# by that user's next push.
#
# Prefer `keepfs file publish`, unless the cluster is below feature level 6.
#
#   examples/config_push.sh /keep/config ./etc app         /keep/config/app is now a copy of ./etc
[ $# -ge 3 ] || { echo "usage: $0 DIRECTORY SOURCE NAME" >&2; exit 2; }
from=$(realpath "$2") && cd "$1" && umask 022 || exit
(set -C; : >".$3.lck") 2>/dev/null; exec 9<".$3.lck" && flock 9 && new=.$3.$(date +%s%N) || exit
mkdir "$new" && cp -R "$from/." "$new" && ln -sT "$new" "$new.link" && mv -T "$new.link" "$3" || exit
for old in ".$3".[0-9]*; do [ "${old%.*}" = ".$3" ] && [ "$old" != "$new" ] && rm -rf "$old" 2>/dev/null || :; done
