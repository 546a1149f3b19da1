# What a run leaves out: by a list for restic, and without touching it.
. "$here/../backup/scenarios/common.sh"
mkdir -p shop/{media,cache,a/cache,a/b/c,keep,'{x,y}',x}
for directory in $(find shop -type d); do echo 1 | tee $directory/{f,f.log,spare} >/dev/null; done
printf '%s\n' '# a comment' /media /cache ' a/cache ' spare/ '*.log' "!$work/shop/keep" '{x,y}' \
    "$work/*/a/**/c" >list

node own "full path=$work/shop exclude_file=$work/list"
for command in check run; do prints "leaves out $work/shop/cache, $work/shop/media" backup $command own; done

node same "full path=$work/shop exclude_file=$work/list exclude_syntax=restic"
never prints warning backup run same
export RESTIC_PASSWORD=x RESTIC_REPOSITORY=theirs
restic -q init
restic -q --no-cache backup --exclude-file list "$work/shop"
diff <(restic --no-cache ls latest | grep "^$work/shop" | sort) \
    <(cd $nodes/same/snapshots/latest/files; find ".$work/shop" | cut -c 2- | sort)

touch shop/media/{new,new.log}
backup restore same:$work/shop --in-place --delete --allow-other-host
equal "$(echo shop/media/new*)" shop/media/new.log

# No server answers for this mount.
mkdir -p host/{etc,nas}
echo 1 >host/etc/f
exec 8<>/dev/fuse
mount -ic -t fuse.nfs -o fd=8,rootmode=40000,user_id=0,group_id=0 nas $work/host/nas
number=0
for rule in 'host one_file_system=yes exclude_caches=yes' 'host exclude=nas' 'host/* exclude=nas/'; do
    node n$((++number)) "full path=$work/$rule"
    timeout 60 keepfs backup --at o.data run n$number || fail "$rule"
done
test -d $nodes/n1/snapshots/latest/files$work/host/nas
