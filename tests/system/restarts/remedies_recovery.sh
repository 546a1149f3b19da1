# `keepfs recover --from` leaves one replica of three.
. "$here/remedies.sh"
echo kept >o/file
# The first save may have begun before that write.
is_saved() { keepfs backup restore .keepfs-tree - | grep -a kept; }
soon is_saved
soon test -s o/backup/node/.keepfs-tree/.saved
kill -INT "${pid[@]}"
wait "${pid[@]}"

mkdir lost
mv ?.data lost
keepfs recover --from=lost/{h,o,p}.data --key key o.data >/dev/null
members=o=127.0.0.1:7002 launch o

for gone in h p; do
    problem 1 "former replica $gone"
    apply 'keepfs member remove'
done
is_fine
holds o/file kept
