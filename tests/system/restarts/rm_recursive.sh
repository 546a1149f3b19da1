# `keepfs rm -r` is one change, through a mount and with --cluster. It removes what `rm -r` would.
soon sh -c 'jq -e ".level >= 6" h/.keepfs/status.json'
token=$(keepfs token --role mount --at o.data)
by_mount() { keepfs rm -r "${@/#/h/}"; }
by_cluster() { keepfs rm -r --cluster "$token" --state state --name c "${@/#//}"; }
as_user() { setpriv --reuid 1000 --regid 1000 --clear-groups "$@"; }
# Prints the number of log entries that have removed something at or below path $1.
removals() {
    keepfs history --recursive --json "o/$1" | jq 'select(.operation == "remove").zxid' | uniq | wc -l
}
mkdir -p src/sub/deep
for file in f sub/deep/{1..9}; do echo 1 >src/$file; done
ln -s ../kept src/link

for by in by_mount by_cluster; do
    mkdir -p o/$by/kept; touch o/$by/kept/f
    for name in one two; do keepfs publish src o/$by/$name >/dev/null; done
    ls -R h/$by >/dev/null

    # A locked or open file loses its name, and stays usable.
    exec 7<h/$by/one/f; flock 7
    $by $by/{one,two}
    equal "$(ls h/$by) $(ls o/$by/kept) $(removals $by) $(cat <&7)" 'kept f 2 1'
    exec 7<&-
    keepfs undo o/$by >/dev/null
    for name in one two; do diff -r --no-dereference src h/$by/$name; done

    setfattr -n user.keepfs.fence -v /$by/kept/f o/$by/one/sub
    fails_with 'No locks available' $by $by/one; holds o/$by/one/sub/deep/1 1

    # A publication cannot remove what belongs to a session.
    mkdir o/$by/two/{queue,hosts}
    keepfs role o/$by/two/queue lock; keepfs role o/$by/two/hosts ephemeral
    touch o/$by/two/{queue,hosts}/o
    $by $by/two; never test -e h/$by/two
done

# Through a mount, the kernel's rules hold.
mkdir -m 777 o/shared
own() { as_user cp -r src h/shared/$1; }
own plain; as_user keepfs rm -r h/shared/plain; equal "$(removals shared/plain)" 1

own closed; as_user chmod 555 h/shared/closed/sub/deep
own foreign; chown 0:0 o/shared/foreign/sub/deep; chmod 733 o/shared/foreign/sub/deep
own sticky; chown -R 0:0 o/shared/sticky/sub/deep; chmod 1777 o/shared/sticky/sub/deep
for name in closed foreign; do fails_with denied as_user keepfs rm -r h/shared/$name; done
fails_with 'not permitted' as_user keepfs rm -r h/shared/sticky
own capped; as_user chmod 1777 h/shared/capped/sub/deep
fails_with 'not permitted' setpriv --bounding-set -fowner keepfs rm -r h/shared/capped

own mounted; mount --bind -o ro h/shared/mounted/sub h/shared/mounted/sub
fails_with Read-only keepfs rm -r h/shared/mounted
umount h/shared/mounted/sub
for name in closed foreign sticky capped mounted; do
    equal "$(ls o/shared/$name/sub/deep | wc -l)" 9
done
