# A script empties its directory at 23:00, and writes three dumps until 01:00. `keep` counts the ends
# of its runs. Beside it, an archive gets one file at each step, and keeps all.
. "$here/../backup/scenarios/nights.sh"
directories 'daily 2' daily
directories 'last 2' last
directories 'within 14d' archive

step() {
    for name in daily last; do
        on_disk $name "$1"
        by_itself $name "$1; echo >../commit"
    done
    # The first file of each run is tiny, and follows a long quiet time.
    for way in on_disk adding; do $way archive "dump $2 >$((++segments / 2))" 2>/dev/null; done
}
segments=1

for n in 2 3 4 5; do
    set_clock $((n - 1)) 23
    step 'rm -rf ./*; dump 40 >crm' 0
    set_clock $((n - 1)) 23 50
    step 'dump 40 >shop' 64
    set_clock $n 1
    step 'dump 40 >wiki' 64
    cp -a disk/last run-$n

    for name in daily last; do backup prune $name >/dev/null; done
    prune $n daily last archive
    for name in daily last archive; do restores $name; done
    is_ok daily last archive
done

for name in daily last; do
    for n in 4 5; do restores "$name@$(day $n)T01:30Z" run-$n; done
    # Each rule is applied twice.
    (($(count $name) <= 4)) || fail "$(cat $nodes/$name/prune)"
done
equal "$(ls disk/archive | wc -l) $(count archive)" '12 12'
