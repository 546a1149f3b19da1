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

# The stand-ins of hard links are files of their own.
directories links
flag=--add store links 'echo first >a; echo second >b' 2>/dev/null
flag=--add exits_with 1 store links 'echo cut | tee a >b; ln a a.1; ln b b.1; exit 1' 2>/dev/null
flag=--add store links 'echo 1 >other' 2>/dev/null
equal "$(restored links@$(newest links))" 'a.1:cut a:first b.1:cut b:second other:1'

# The files stay, whether `h` stores the directory itself, or sends it to a replica of 0.1.9.
export night=1
directories kept
grow() {
    on_disk kept "$1"
    on=h $2 kept "$1" 2>said
    is_like disk/kept h/backup/node/kept/backup
    # A replica of 0.1.9 records a part, which only its name selects alone.
    restores kept@$(newest kept) disk/kept
}
grow 'mkdir d; dump 40 | tee d/a gone >log' adding
grow 'echo 2 >>log; rm gone' by_itself
restart
grow 'echo 3 >>log; mv d e' adding

# A mount of 0.1.9 does not take them for its own, and removes none.
fails_with busy cp half $nodes/kept/backup
is_like disk/kept h/backup/node/kept/backup

# Once upgraded, that host reads them and goes on.
relaunch
soon is_ready h
is_like disk/kept $nodes/kept/backup
cron kept 'echo 4 >>log'
if [ $kind = observer ]; then
    # Nothing in those parts says that their files were removed on purpose.
    fails_with 'from before the upgrade' backup restore kept whole
    is_like disk/kept whole
    restores kept@$(newest kept) disk/kept
else
    restores kept
fi
jq -e .whole_directory $nodes/kept/snapshots/latest/manifest
