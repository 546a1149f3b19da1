# A host with --read, across restarts and in a tree that others have filled.
mkdir -p o/config/{shop,mail,retired}
mkdir -pm 1777 o/once
scope() { token=$(keepfs token --role mount --at o.data --write /once "${@/#/--read=/config/}"); }
lists() { [ "$(ls h/config | xargs)" = "$*" ]; }

is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && touch "$1/once"; }
scope shop retired
restart
soon lists retired shop
stop
rmdir o/config/retired
start
soon lists shop
scope shop mail
restart
soon lists mail shop

report() { keepfs once report --per 1s -q --at h -- sh -c 'echo >>runs'; sleep 1.1; }
report
keepfs limits --at o.data --tree-size 4MiB >/dev/null
for number in {1..50}; do head -c 100k /dev/urandom >o/filler$number 2>/dev/null || break; done
fails_with 'No space' sh -c '/bin/echo more >>h/once/report'
report
report
equal "$(wc -l <runs) $(grep -c 'code=0' o/once/report)" '3 1'
