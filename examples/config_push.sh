#!/bin/sh
# Pushes a directory of configuration to all hosts in one step: no host ever sees half of it. The name
# is a link, which is replaced when what it leads to is complete. Pushes wait for each other.
# Whoever may write in the directory may push, and is trusted by the others who do. Everybody may
# enter the copy; files that were their owner's alone stay so. What another user pushed goes with his
# next push.
#
#   examples/config_push.sh /keep/config ./etc app         /keep/config/app is now a copy of ./etc
from=$(realpath "$2") && cd "$1" && umask 022 || exit
(set -C; : >".$3.lck") 2>/dev/null; exec 9<".$3.lck" && flock 9 && new=.$3.$(date +%s%N) || exit
mkdir "$new" && cp -R "$from/." "$new" && ln -sT "$new" "$new.link" && mv -T "$new.link" "$3" || exit
for old in ".$3".[0-9]*; do [ "${old%.*}" = ".$3" ] && [ "$old" != "$new" ] && rm -rf "$old" 2>/dev/null || :; done
