# `keepfs publish` and the options of `keepfs put`, through a mount and with --cluster.
soon sh -c 'jq -e ".level >= 6" h/.keepfs/status.json'
token=$(keepfs token --role mount --at o.data)
by_mount() { keepfs "$1" "${@:3}" "h/$2"; }
by_cluster() { keepfs "$1" --cluster "$token" --state state --name c "${@:3}" "/$2"; }
zxids() { getfattr -n user.keepfs.mzxid "$@" | grep = | sort -u; }

for by in by_mount by_cluster; do
    rm -rf src; mkdir -p src/{.git,sub,old/deep}
    for file in cert key same old/deep/f sub/run .git/HEAD notes.md; do echo 1 >src/$file; done
    chmod 600 src/key; ln -s cert src/link
    equal "$($by publish $by --dry-run src | tail -n 1)" '11 created, 0 updated, 0 removed (dry run)'
    never test -e o/$by
    $by publish $by --exclude '*.md' src
    equal "$(ls -A o/$by | xargs) $(stat -c %a o/$by/key)" 'cert key link old same sub 600'
    equal "$($by publish $by --exclude '*.md' src)" '0 created, 0 updated, 0 removed'

    same=$(zxids o/$by/same)
    echo mine >o/$by/old/mine.md
    keepfs watch --initial --recursive --together o/$by -- sh -c "cat o/$by/key" >runs & watcher=$!
    soon test -s runs
    echo 2 | tee src/{cert,key,sub/new}; chmod +x src/sub/run; rm -r src/old
    fails_with 'check failed' $by publish $by --check 'grep 1 "$1/key"' src
    fails_with 'changed during' $by publish $by --check 'echo >>"$1/notes.md"' src
    $by publish $by --delete --exclude '*.md' --check 'grep 2 "$KEEPFS_PATH/key"' --json src >report
    equal "$(jq -c '[.created, .updated, .removed, (.changes | length)]' report)" '[1,3,2,6]'
    equal "$(zxids o/$by/{cert,key,sub/new} | wc -l) $(zxids o/$by/same)" "1 $same"
    equal "$(ls o/$by/old)" mine.md; test -x o/$by/sub/run
    soon grep 2 runs; sleep 1; equal "$(xargs <runs)" '1 2'; kill $watcher
    keepfs undo o/$by
    equal "$(cat h/$by/{cert,key,old/deep/f} | xargs) $(ls h/$by/sub)" '1 1 1 run'

    # Whatever is refused changes nothing.
    seq 400000 >src/zz; fails_with 'zz: File too large' $by publish $by src
    setfattr -n user.keepfs.quota -v bytes=10000 o/$by
    seq 9999 >src/zz; fails_with quota $by publish $by src
    rm src/zz; mkfifo src/zz; fails_with src/zz $by publish $by src
    rm src/zz; echo >src/old; fails_with --delete $by publish $by src
    fails_with 'does not exist' $by publish missing/$by src
    mkdir -p empty/.git; fails_with --force $by publish $by --delete empty
    holds o/$by/cert 1
    $by publish $by --delete --force empty; equal "$(ls o/$by)" ''

    keepfs role o/$by --atomic
    echo 1 | $by put $by/f
    same=$(zxids o/$by/f)
    echo 1 | $by put $by/f --if-changed
    fails_with 'check failed' $by put $by/f --check 'grep 3' <<<2
    equal "$(zxids o/$by/f)" "$same"
    echo 3 | $by put $by/f --if-changed --check 'grep 3 "$1" && grep 3'; holds o/$by/f 3
    [[ $($by put $by/f </dev/null 2>&1) == *'input was empty'* ]]
done

keepfs put h/f -- echo good
fails_with 'command failed' keepfs put h/f -- sh -c 'echo half; exit 1'
fails_with 'after `--`' keepfs put h/f true
fails_with 'check failed' keepfs put h/f --check 'bash -n "$1" </dev/null' -- echo 'if ('
fails_with killed sh -c "sh -c 'seq 99999; kill -9 \$\$' | keepfs put h/f"
holds o/f good

# Readers and running programs finish with their version. Owners, attributes and locks stay.
mkfifo resume
for setting in no-atomic atomic; do
    mkdir $setting o/$setting; keepfs role o/$setting --$setting
    seq 3 | tee $setting/{list,noted,locked}; cp /bin/dash $setting/published; cp /bin/dash $setting/put
    keepfs publish $setting h/$setting
    chown 7:8 o/$setting/list; setfattr -n user.note o/$setting/noted
    exec 3<o/$setting/list 4<o/$setting/locked; read -r _ <&3; flock 4
    o/$setting/published -c "o/$setting/put -c 'read x <resume' && exit 0" & program=$!
    exec 5>resume

    seq 10 20 | tee $setting/*
    keepfs put h/$setting/put <$setting/put; keepfs publish $setting h/$setting
    echo >&5; wait $program
    equal "$(xargs <&3) $(stat -c %u:%g h/$setting/list)" '2 3 7:8'
    getfattr -n user.note h/$setting/noted; never flock -n h/$setting/locked true
    diff -r $setting o/$setting
    exec 3<&- 4<&- 5>&-
done >/dev/null

# A user has the permissions that the mount gives, and a squashed root those of nobody.
as_user() { setpriv --reuid 1000 --regid 1000 --clear-groups "$@"; }
mkdir one two; echo 1 | tee one/{a,b}; echo 2 >two/a; echo 1 >two/c
fails_with 'not permitted' as_user keepfs publish one h/by_mount
mkdir -m 1777 o/shared; as_user keepfs publish one h/shared/user
keepfs role o --root-squash
fails_with 'not permitted' by_cluster publish by_mount one
by_cluster publish shared/root one
equal "$(stat -c %u o/shared/{user,root}/a | xargs)" '1000 65534'
keepfs role o --no-root-squash

# Two publications never mix, and a file that both have is never missing.
keepfs publish one h/race
inotifywait -qm {h,o}/race >/dev/null &
until [ -e raced ]; do cat {h,o}/race/a || :; done >seen 2>&1 & reader=$!
for _ in {1..10}; do
    keepfs publish --delete one h/race & keepfs publish --delete two o/race
    wait $!
    diff -r one o/race || diff -r two o/race
done >/dev/null
touch raced; wait $reader; never grep -vx '[12]' seen

[ "$kind" = observer ] || exit 0
mkdir large; head -c 64M /dev/urandom | split -b 6711 -a 4 - large/
equal "$(keepfs publish large h/large | tail -n 1)" '10001 created, 0 updated, 0 removed'
diff -r large o/large
equal "$(zxids o/large/* | wc -l)" 1
truncate -s 1M large/more{1..17}
fails_with 'the limit is 80 MiB' keepfs publish large h/large
