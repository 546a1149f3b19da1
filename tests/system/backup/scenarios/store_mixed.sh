# `store` runs a script on `h` while the other hosts have release 0.1.9.
. "$here/../backup/scenarios/stored_scripts.sh"
directories db
script='echo 1 >a; sleep 3; [ -z "${down-}" ] && echo 2 >b'

restart

store db "$script" 2>/dev/null
equal "$(states db) $(restored db)" 'complete a:1 b:2'
down=1 exits_with 1 store db "$script" 2>/dev/null
exits_with 1 store db true 2>/dev/null
soon has_health failed db
equal "$(states db) $(restored db)" 'complete suspect suspect a:1 b:2'
