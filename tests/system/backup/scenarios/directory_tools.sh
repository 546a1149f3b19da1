# Scripts that manage their own history run on `h` for three nights: in a local directory, in `backup`
# by themselves, and under `store --add`. After each night and a prune, all three agree.
. "$here/../backup/scenarios/stored_scripts.sh"
KEEPFS_GRACE=1s relaunch
soon is_ready h
export night BORG_RELOCATED_REPO_ACCESS_IS_OK=yes BORG_UNKNOWN_UNENCRYPTED_REPO_ACCESS_IS_OK=yes
on=h

# Each run has a $HOME of its own, for what a tool keeps outside the directory.
declare -A scripts=(
    [rsnapshot]='printf "%s\t%s\n" config_version 1.2 snapshot_root $PWD/ cmd_cp /bin/cp cmd_rm /bin/rm \
            cmd_rsync /usr/bin/rsync retain "daily	2" lockfile $HOME/pid backup "$work/www/	host/" >$HOME/conf
        rsnapshot -c $HOME/conf daily'
    [mirror]='echo running >status; pause; rsync -a --delete $work/www .
        [ ! -e db ] || mv db db.1; dump 40 >db.tmp; mv db.tmp db; pause; echo "done $night" >status'
    [links]='mkdir -p 0; rsync -a --link-dest=../$((night - 1)) $work/www/ $night; ln -sfn $night latest
        rm -rf ./$((night - 2))'
    # A day passes first. The dump that is overwritten must be new again, or `find` deletes it.
    [ages]='find . -type f -exec touch -r {} -d "-25 hours" {} ";"
        dump 40 >db; dump 40 >db-$night; find . -type f -mtime +1 -delete'
    [appends]='for db in crm shop; do dump 40 | gzip -n >$db-$night.gz; echo "$night $db" >>log; pause; done
        rm -f ./*-$((night - 2)).gz; sha256sum *.gz >SUMS'
    [tar]='tar -g state -cf $night.tar -C $work www'
    [borg]='[ -e repo ] || borg init -e none repo; cd $work; borg create $OLDPWD/repo::$night www; cd $OLDPWD
        ((night < 3)) || { borg delete repo::1; borg compact --threshold 0 repo; }'
)

# The files of these two tools have times and random ids, so what they unpack to is compared.
unpack_tar() { for archive in $1/*.tar; do tar -g /dev/null -xvvf $archive | grep -c ^- >>counts; done; }
unpack_borg() { HOME=$PWD/../home; borg check $1/repo; borg extract $1/repo::$night; }
unpack() (
    rm -rf $3
    mkdir $3
    cd $3
    unpack_$1 $work/$2
)

run() {
    local way=${1#*.} tool=${1%.*}
    local name=$1
    [ $way != on_disk ] || name=$tool
    mkdir -p home/$1
    HOME=$work/home/$1 $way $name "set -e; ${scripts[$tool]}" >$1.said 2>&1 || fail "night $night: $1: $(<$1.said)"
}
# Only the newest snapshot is left, so it cannot rely on those from which it has taken files.
is_pruned() { backup prune $1; (($(count $1) == 1)); }

runs= names=
for tool in "${!scripts[@]}"; do
    runs+=" $tool.on_disk $tool.by_itself $tool.adding" names+=" $tool.by_itself $tool.adding"
done
directories $names
for name in $names; do echo "stream keep='last 1'" >$nodes/$name/strategy; done
mkdir -p www/pages
for page in {1..6}; do head -c 3k /dev/urandom >www/pages/$page; done
chmod 640 www/pages/6

for night in 1 2 3; do
    head -c $((night + 3))k /dev/urandom | tee www/index >www/new-$night
    rm www/pages/$night
    for_each run $runs

    for name in $names; do backup prune $name >/dev/null; done
    for name in $names; do
        tool=${name%.*}
        soon is_pruned $name
        restores $name h/backup/node/$name/backup
        case $tool.$night in
        tar.* | borg.3)
            unpack $tool disk/$tool expected
            unpack $tool back unpacked
            is_like www unpacked/www
            is_like expected unpacked ;;
        borg.*) ;;
        *) is_like disk/$tool back ;;
        esac
        soon has_health ok $name
    done
done

# The routines have done what they are known for.
equal "$(stat -c %h disk/rsnapshot/daily.0/host$work/www/pages/6 disk/links/3/pages/6 | xargs)" '2 2'
equal "$(ls disk/ages | xargs)" 'db db-2 db-3'
