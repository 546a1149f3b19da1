# Sourced by scenarios that cut `h` off. Stops it, and gives an observer the directories of $scope.
# `start_marked` starts it again, with the flags in $flags.
for directory in $scope; do mkdir "o$directory"; done
if [ "$kind" = observer ]; then
    keepfs stop h >/dev/null
    wait "${pid[h]}"
    rm -r h.data
    token=$(keepfs token --role mount --at o.data $(printf -- '--read %s ' $scope) \
        $(printf -- '--write %s ' $scope))
else
    stop
fi
is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && touch -a "$1/own"; }

# The packet filter knows the daemon of `h` by its group.
printf '#!/bin/sh\nexec setpriv --regid 7001 --keep-groups keepfs "$@" %s\n' "${flags-}" >bin/marked
chmod +x bin/marked
start_marked() { RELEASE=marked start; }
nft 'add table inet cut; add chain inet cut out { type filter hook output priority 0; }'

# Drops the packets of `h`, and waits until its session has ended.
cut_for_long() {
    nft add rule inet cut out meta skgid 7001 drop
    soon sh -c "jq -e 'all(.host != \"h\")' o/.keepfs/sessions.json"
}
heal() { nft flush chain inet cut out; }
