# Each directory uses 75 % of its quota, and its files are replaced in one way.
. "$here/fleet.sh"
mkdir src o/team
for n in 1 2 3; do head -c 200000 /dev/urandom >src/$n; done
token=$(issue --read /team --write /team)
observe s "$token"

by_rsync() { rsync -rI src/ "$1"; }
by_copy() { rm "$1"/*; cp src/* "$1"; }
by_drafts() { by_copy "$1"; }
by_inodes() { by_copy "$1"; }
by_publish() { rm "$1"/*; keepfs publish src "$1" >/dev/null; }
by_put() {
    rm "$1"/*
    for n in 1 2 3; do
        keepfs put --cluster "$token" --state "client-${1%%/*}" --name "client-${1%%/*}" "${1#?}/$n" <src/$n
    done
}

cells=()
for host in h s; do
    for way in rsync copy drafts inodes publish put; do
        directory=team/$host-$way
        cp -r src o/$directory
        if [ $way = inodes ]; then limit=(--inodes 5); else limit=(--size 850kB); fi
        keepfs limits o/$directory "${limit[@]}" >/dev/null
        [ $way != drafts ] || keepfs role o/$directory --atomic 2>/dev/null
        { by_$way $host/$directory; diff -r src o/$directory; } &
        cells+=($!)
    done
done
for cell in "${cells[@]}"; do wait "$cell"; done

# A quota without room still refuses, and a removed file counts while it is open.
exec 8<s/team/s-copy/1
rm s/team/s-copy/1
fails_with 'quota exceeded' sh -c 'cat src/1 src/2 >s/team/s-copy/new'
exec 8<&-
