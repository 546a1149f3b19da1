# Twelve runtimes do each everyday act. acts/ has one program for each language: `ACT PATH [TARGET]`
# writes $TEXT, or prints "held" and keeps a lock or an entry until its input ends.
cp -r "$here/../programs/acts" .
GOCACHE=$work/go.cache go build -o acts/go acts/act.go
javac -J-XX:TieredStopAtLevel=1 acts/Act.java
declare -A programs=([go]=acts/go [java]='java -XX:-UsePerfData -cp acts Act' [node]='node acts/act.js'
    [python]='/usr/bin/python3 -S acts/act.py' [ruby]='ruby --disable-gems acts/act.rb'
    [perl]='perl acts/act.pl' [php]='php acts/act.php' [ash]='busybox sh acts/act.sh')
for shell in bash dash ksh zsh; do programs[$shell]="$shell acts/act.sh"; done

umask 0
mkdir o/{plain,atomic,services,queue,busy}
keepfs role o/atomic --atomic
keepfs role o/services ephemeral --bind process
keepfs role o/queue queue
export TEXT=0

print() { $program print - >"$1"; }
pipe() { $program print - | cat >"$1"; }
save() { $program save "$1"; }
leave() { $program leave "$1"; }
snapshots() { ls "o/$node/snapshots"; }

# Writes through mount $1. With $2, a result may take a moment.
check_writes() {
    local file act before
    node=backup/node/$name$TEXT
    mkdir "$1/$node"
    for file in plain/f atomic/f "$node/backup"; do
        for act in print pipe save leave; do
            TEXT=$((TEXT + 1))
            $act "$1/$file"
            ${2-} holds "o/$file" $TEXT || fail "$name $act $file: $(cat "o/$file")"
        done
    done

    before=$(snapshots)
    for file in atomic/f "$node/backup"; do
        old=$(cat "o/$file") killed=$(grep -c 'writer was killed' "$1.log" || :)
        TEXT=half $program die - >"$1/$file" && fail "$name has survived"
        soon sh -c "[ \$(grep -c 'writer was killed' $1.log) -gt $killed ]"
        holds "o/$file" "$old" || fail "$name, killed, $file: $(cat "o/$file")"
    done
    equal "$(snapshots)" "$before"
}

# Runs the program with all arguments but the first. That command succeeds only while it runs.
check_holding() {
    $program "${@:2}" <input >output & local holder=$!
    exec 3>input
    read -r _ <output
    $1 || fail "$name $2: $1"
    exec 3>&-
    wait $holder
    soon not $1
}

if [ "$DAEMON" = root ]; then
    mkfifo input output
    for name in "${!programs[@]}"; do
        program=${programs[$name]}
        check_writes h

        mkdir o/lock/$name
        echo job >o/queue/$name
        check_holding "queued /lock/$name 1" enter h/lock/$name/me
        check_holding "test -e o/services/$name" enter h/services/$name
        check_holding "test -e o/busy/$name" claim h/{queue,busy}/$name
        # Node has no call for locks.
        [ $name = node ] || for file in {plain,atomic}/$name.lck; do
            check_holding "not flock -n o/$file true" lock h/$file
        done
    done
    never grep unsaved_file h/.keepfs/status.json
    exit
fi

# This daemon can inspect the processes of its own user, but not those of root.
mknod -m 666 /run/fuse c 10 229 && mount --bind /run/fuse /dev/fuse
echo user_allow_other >fuse.conf && mount --bind fuse.conf /etc/fuse.conf
install -d -o 1000 -m 700 u u.data
as_user='setpriv --reuid 1000 --regid 1000 --clear-groups'
$as_user keepfs mount --state u.data --name u -o allow_other \
    "$(keepfs token --role mount --at o.data)" "$work/u" >u.log 2>&1 &
soon grep -x ready u.log

export -f print pipe save leave snapshots check_writes soon holds equal fail
chmod 777 o/backup/node
for name in go java node python bash; do
    export name program=${programs[$name]}
    TEXT=1000 $as_user bash -ec 'check_writes u'
    check_writes u soon
done
