# In a plain directory, watchers on `o` learn when a writer on `h` has closed its file.
soon sh -c 'jq -e ".level >= 6" h/.keepfs/status.json'
mkdir o/d; echo old >o/d/f
inotifywait -m -e modify,close_write,moved_to --format '%e %f' o/d >events 2>set_up &
soon grep established set_up
events_are() { [ "$(uniq events | sed 's/,[A-Z]*//' | xargs)" = "$1" ]; }
# A rename that has arrived shows that no earlier event is still on its way.
expect() {
    mkdir h/mark; mv -T h/mark h/d/mark
    soon grep mark events
    events_are "$1 MOVED_TO mark" || fail "$(cat events), expected $1"
}

exec 3>h/d/f; echo 1 >&3; soon grep MODIFY events; echo 2 >&3
restart 3>&-
expect 'MODIFY f'
exec 3>&-
soon events_are 'MODIFY f MOVED_TO mark CLOSE_WRITE f'

# A command that runs on half a file must have waited for the stated 5 seconds.
read_list='echo "$(xargs <o/d/f) after $(($(date +%s) - $(cat began)))"'
token=$(keepfs token --role mount --at o.data)
date +%s >began
keepfs watch --initial o/d/f -- sh -c "$read_list" >remote &
keepfs watch --initial --together h/d -- sh -c "$read_list" >local &
keepfs watch --initial --cluster "$token" --state state --name c /d/f -- sh -c "$read_list" >client &
all_have() { for it in remote local client; do grep "^$1 after" $it || return; done; }
soon all_have '1 2'

date +%s >began
exec 3>h/d/f; echo half >&3
(keepfs wait o/d/f && sh -c "$read_list") >waited 3>&- &
sleep 1; echo whole >&3; exec 3>&-
soon all_have 'half whole'
soon test -s waited
never grep '^half after [0-4]$' remote local client waited

exec 3>>h/d/f; echo logged >&3
soon all_have 'half whole logged'
exec 3>&-

# --if-changed
mkdir o/e; echo same >o/e/f
keepfs watch --initial --if-changed o/e >changes &
soon grep e/f changes
echo same >h/e/f; touch h/e/f h/e/.f.swp h/e/f~; rm h/e/.f.swp; echo same >h/g; mv h/g h/e/f
echo >h/e/next; soon grep next changes
echo other >h/e/f; soon grep changed changes
rm h/e/f; soon grep removed changes
equal "$(sed 's, .*/, ,' changes | xargs)" 'present e present f created next changed f removed f'

# The end of a session closes its files.
exec 3>h/d/last; echo x >&3
soon grep 'MODIFY last' events
never grep 'CLOSE.* last' events
crash
soon grep 'CLOSE.* last' events
