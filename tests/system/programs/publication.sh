# What `keepfs publish` spares and warns of, and its undo.
token=$(keepfs token --role mount --at o.data)
by_mount() { keepfs publish "$@" h/$by; }
by_cluster() { keepfs publish --cluster "$token" --state state --name c "$@" /$by; }
as_user() { setpriv --reuid 1000 --regid 1000 --clear-groups "$@"; }

for by in by_mount by_cluster; do
    rm -rf src; mkdir -p src/keys o/$by/{deep,live}
    echo 1 | tee src/{conf,keys/key} o/$by/{idle.lck,deep/other}
    keepfs role o/$by/live ephemeral
    keepfs once --per 1d "$work/o/$by/job" -- true
    exec 3>o/$by/deep/held.lck; flock 3
    $by --delete src >said 3>&-
    equal "$(sed -n "s,^keep /$by/\([^:]*\).*,\1,p" said | xargs)" 'deep/held.lck job live'
    equal "$(ls o/$by/deep) $(ls o/$by | xargs)" 'held.lck conf deep job keys live'
    never flock -n h/$by/deep/held.lck true

    # A file with two names gets a new inode, which would be a second lock.
    ln o/$by/{conf,second}; touch o/$by.link; exec 3<o/$by/conf; flock 3; echo 2 >src/conf
    fails_with 'lock is held' $by src
    flock -u 3; exec 3<&-

    chmod 700 o/$by/keys; chmod 600 o/$by/keys/key; chmod 755 src/conf
    ln -s ../archive/key src/dead; ln -s "$work/src/conf" src/local
    ln -s keys/key src/inside; ln -s ../$by.link src/beside; ln -s /dev/null src/masked
    for flag in --dry-run --delete; do
        $by $flag --allow-new-readers src >said 2>warned
        equal "$(grep -o 'mode .*' said | xargs)" 'mode 0644 to 0755 mode 0700 to 0755 mode 0600 to 0644'
        equal "$(sed -E "s,.*/$by/([^ ]*) .*,\1," warned | xargs)" 'dead local'
    done
done

# A new inode would lack the fence, also one that is above another name of the file.
mkdir fresh o/{open,guarded}; echo new >fresh/f
echo old | tee o/{open,guarded}/f; touch o/fence.lck; ln o/guarded/f o/guarded/second
keepfs role o/guarded --fence o/fence.lck
under_lock() { flock h/fence.lck "$@"; }
refuses() {
    for flag in --dry-run --json; do fails_with 'has a fence' under_lock keepfs publish $flag fresh h/open; done
    holds o/open/f old
}
under_lock ln h/open/f h/guarded/link; refuses
under_lock mv h/guarded/link h/link
keepfs role o/open/f --fence o/fence.lck; refuses
under_lock rm h/link
under_lock keepfs publish fresh h/guarded
under_lock keepfs publish fresh h/open
equal "$(cat o/{open,guarded}/f | xargs) $(attribute fence o/open/f)" 'new new /fence.lck'
rm fresh/f; ln -s other fresh/f
fails_with 'has a fence' under_lock keepfs publish fresh h/open
by=open fails_with 'has a fence' by_cluster fresh

# No remark depends on the names in a directory that the user cannot search, or reach.
install -d -m 700 o/private; install -d -o 1000 o/public o/public/links
mkdir links subtree; touch o/private/present o/present; ln -s nothing o/private/link
for name in present absent link; do ln -s ../../private/$name links/private-$name; done
ln -s ../../private/../absent links/through; ln -s ../../absent links/above; ln -s absent links/inside
(exec -a mount.keepfs keepfs -o subtree=/public "$work/o.data" "$work/subtree")
dead() { "$@" --json 2>warned | jq -r '.dead_links[].path' | xargs -n1 basename | xargs; }
for flag in --dry-run --delete; do
    equal "$(dead keepfs publish --dry-run links h/public/links)" 'above inside private-absent private-link through'
    equal "$(dead as_user keepfs publish $flag links h/public/links) $(wc -l <warned)" 'above inside 2'
    equal "$(dead as_user keepfs publish $flag links subtree/links)" inside
done
umount subtree

# Nor does the error of an undo name one.
install -d -o 1000 o/mixed; install -d -m 700 o/mixed/private
touch o/mixed/private/secret o/mixed/last
fails_with 'must be able to read' as_user keepfs undo o/mixed

# The permissions are those that the mount shows.
mkdir one two; echo 1 >one/f; echo 2 >two/f
install -d -o 1000 o/own; as_user keepfs publish one o/own
keepfs publish one o/roots
for uid in 0 1000; do
    mkdir $uid; (exec -a mount.keepfs keepfs -o uid=$uid,umask=022 "$work/o.data" "$work/$uid")
done
fails_with 'not permitted' as_user keepfs publish two 0/own
fails_with 'not permitted' as_user keepfs publish two 0/own/new
fails_with 'not permitted' as_user keepfs undo 0/own
as_user keepfs publish two 1000/roots
equal "$(cat o/{own,roots}/f | xargs)" '1 2'
umount 0 1000

# However large a publication is, its undo changes all contents with one zxid.
for setting in atomic no-atomic; do
    rm -rf old new; mkdir old new o/$setting; keepfs role o/$setting --$setting
    for version in old new; do head -c 900k /dev/urandom | split -b 3k - $version/; done
    mkdir old/sub; echo >old/sub/removed; echo >new/added
    keepfs publish old h/$setting
    chown 7:8 o/$setting/sub/removed; setfattr -n user.note o/$setting/sub/removed
    keepfs publish --delete new h/$setting
    keepfs undo h/$setting

    diff -r old o/$setting >&2
    equal "$(getfattr -n user.keepfs.mzxid o/$setting/{??,sub/removed} | grep = | sort -u | wc -l)" 1
    equal "$(stat -c %u:%g o/$setting/sub/removed)" 7:8
    getfattr -n user.note o/$setting/sub/removed
done >/dev/null
