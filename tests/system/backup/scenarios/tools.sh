# Each tool names `backup` as its output, on three nights: small, and twice too large for the tree.
. "$here/../backup/scenarios/common.sh"
export HOME=$work
cp "$scenarios"/copiers/* .
GOCACHE=$work/go.cache go build -o copy copy.go
javac -J-XX:TieredStopAtLevel=1 Copy.java
git init -q repo
. "$scenarios/tool_table.sh"

node=h/backup/node/n f=$work/h/backup/node/n/backup
mkdir $node
stored=0
one_more() { equal "$1 $(ls $nodes/n/snapshots | wc -l)" "$1 $((++stored))"; }

echo first >$f.tmp && mv $f.tmp $f
one_more first
for size in 9k 1500k; do
    for tool in "${!tools[@]}"; do
        { echo $tool; head -c 64k /dev/zero; head -c $size /dev/urandom; head -c 64k /dev/zero; } >data
        eval "${tools[$tool]}" >said 2>&1 || fail "$tool, $size: $(cat said)"
        cmp data $f && cmp data $nodes/n/backup || fail "$tool, $size"
        one_more $tool
        equal "$tool $(stat -c %a $f) $(ls $node | grep -c ^backup)" "$tool 600 1"
    done

    cp data repo
    git -C repo add data
    git -C repo -c user.name=x -c user.email=x@example.com commit -qm x
    git -C repo bundle create -q $f HEAD
    git -C repo bundle verify -q $f
    one_more bundle
done
soon keepfs status --check h
soon sh -c '! find h.data -path "*/spilled/*" | grep .'

# Nothing removes the stream, and a rename reports a bad one.
fails_with 'not permitted' rm $f
fails_with 'not permitted' mv $f moved
: >$f.tmp
fails_with 'No data' mv $f.tmp $f
gzip <data >cut.gz && truncate -s -9 cut.gz && cp cut.gz $f.tmp
fails_with 'Input/output error' mv $f.tmp $f
cmp cut.gz $f.tmp
cmp moved $f

# A broken connection stores nothing.
printf '#!/bin/sh\ndd bs=4k count=200 status=none | /usr/lib/openssh/sftp-server\n' >breaks
chmod +x breaks
never scp -D ./breaks data host:$f
cmp moved $f

{ cat data; mv $f.early $f; never echo rest; } >$f.early
soon cmp moved $f

rsync -IP --bwlimit=200 data $f >progress 2>&1 &
soon sh -c "find $node -name '.backup.*' -size +1 | grep ."
kill $!
soon prints 'renamed its file has failed' backup list n --json
soon cmp moved $f

# Only this host has a large file until it is renamed. It lasts over a crash.
cp data $f.tmp
equal "$(getfattr -d $f.tmp)" ''
fails_with busy cat $nodes/n/backup.tmp
fails_with busy mv $nodes/n/backup{.tmp,}
fails_with 'cross-device' ln $f.tmp h/link
crash && start
soon prints 'n/backup.tmp is in no snapshot' keepfs status h
mv $f.tmp $f
cmp data $f
soon keepfs status --check h
