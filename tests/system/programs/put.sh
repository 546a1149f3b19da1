# `keepfs put`, by a member of group 9, for each kind of file in each kind of directory.
serve_zookeeper
keepfs limits --at o.data --file-size 4MiB
echo new >small; seq 170000 >large

declare -A files=([missing]='rm $f' [own]='chown 7 $f' [shared]='chmod 664 $f' [others]=: [secret]='chmod 600 $f'
    [linked]='chown 7 $f; ln $f $f.link' [locked]='chown 7 $f; exec 4<$f; flock 4'
    [dangling]='ln -sf nothing $f' [fifo]='rm $f; mkfifo $f')

# Each row has a pattern of the files for which it must succeed.
while read -r directory expected prepare <&3; do
    d=h/$directory
    install -d -g 9 -m 2775 $d
    names=$(printf '%s\n' "${!files[@]}" | sort)
    [[ $directory != zk/* ]] || names='missing others own secret shared'
    for name in $names; do for input in small large; do
        f=$d/$name.$input; echo old >$f
        [ $name = locked ] || eval "${files[$name]}"
    done; done
    eval "$prepare" >/dev/null

    for name in $names; do for input in small large; do
        f=$d/$name.$input
        [ $name != locked ] || eval "${files[$name]}"
        if setpriv --reuid 7 --regid 7 --groups 9 keepfs put $f <$input 2>error; then
            cmp $input o/${f#h/}
            [ $name != locked ] || never flock -n o/${f#h/} true
        elif [[ $name.$input = locked.large && $directory != atomic ]]; then
            holds $f old
        else
            [[ ! $name =~ $expected ]] || fail "$(cat error)"
        fi
        exec 4<&-
    done; done
    equal "$(find $d -name '.put*')" ''
done 3<<'END'
team       .                         :
atomic     .                         keepfs role $d --atomic
queue      .                         keepfs role $d queue
ephemeral  .                         keepfs role $d ephemeral
zk/team    .                         :
sticky     linked|locked|missing|own chmod +t $d
closed     none                      chmod 755 $d
sequential none                      keepfs role $d sequential
END

for role in lock barrier; do
    mkdir h/$role.d; keepfs role h/$role.d $role
    never keepfs put h/$role.d/f <small
done
