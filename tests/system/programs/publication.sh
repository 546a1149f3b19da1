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
        $by $flag src >said 2>warned
        equal "$(grep -o 'mode .*' said | xargs)" 'mode 0644 to 0755 mode 0700 to 0755 mode 0600 to 0644'
        equal "$(sed -E "s,.*/$by/([^ ]*) .*,\1," warned | xargs)" 'keys keys/key dead local'
    done
done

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
