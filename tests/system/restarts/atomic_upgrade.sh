# Only `h` is upgraded at first. What needs level 6 names the hosts that are in the way.
mkdir src o/d; echo 1 >src/f
restart
soon sh -c 'keepfs role h/d --atomic 2>&1 | grep -E "upgrade keepfs on (o, p|p, o)$"'
fails_with 'upgrade keepfs on' keepfs publish src h/d
never setfattr -n user.keepfs.atomic -v 1 h/d
exec 3>h/d/f; echo early >&3; holds o/d/f early

for host in p o; do
    kill "${pid[$host]}"; wait "${pid[$host]}"
    launch $host 3>&-
    soon is_ready $host
done
soon keepfs role h/d --atomic
echo late >&3; holds o/d/f $'early\nlate'
exec 3>&- 3>h/d/f; echo whole >&3; holds o/d/f $'early\nlate'
exec 3>&-; holds o/d/f whole
