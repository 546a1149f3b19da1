# A run under `store` replaces the last run of its command line, and nothing else without a flag.
. "$here/../backup/scenarios/stored_scripts.sh"
directories own jobs stray added replaced users
export night
on=h
# Runs the script $3 under `store` with the flag $2, and leaves the report in `said`.
flagged() { flag=$2 store $1 "$3" 2>said; }
files() { restore $1; names_in back | xargs; }
has_warned() { grep -e --add said | grep -q -e --replace; }

: a script that expects an empty directory gets one, also after a failed run and on another host
script='set -e; rsync -a $work/app .; mkdir dumps; dump 4 >dumps/$night; [ -z "${down-}" ]'
mkdir app
touch app/{1..4}
for night in 1 2 3; do
    rm -rf app/$night disk
    on_disk own "$script"
    ((night != 2)) || down=1 exits_with 1 store own "$script" 2>said
    on=$( ((night == 3)) && echo o || echo h) store own "$script" 2>said
    never has_warned
    restores own
    is_like disk/own h/backup/node/own/backup
    soon has_health ok own
done

: two jobs lose nothing, and the node warns until they have a flag
job() { flagged jobs "$2" "dump 4 >$1; md5sum [cs]* >MD5SUMS"; }
for night in 1 2; do
    job crm ''
    job shop ''
    has_warned
    equal "$(files jobs) $(head -qn 1 back/{crm,shop} | xargs)" "MD5SUMS crm shop $night $night"
done
soon has_health warning jobs
prints --add backup status jobs --verbose
job crm --add
never has_warned
soon has_health ok jobs

: a file from outside any run stays too
dated='dump 4 >$night'
night=1 flagged stray '' "$dated"
by_itself stray 'echo mine >note'
night=2 flagged stray '' "$dated"
has_warned
equal "$(files stray)" '1 2 note'

: --add never empties the directory, nor does a later run without it
for night in 1 2; do flagged added --add "$dated"; never has_warned; done
night=3 flagged added '' "$dated"
has_warned
equal "$(files added)" '1 2 3'

: --replace always does, and the last good snapshot outlasts a run that then fails
by_itself replaced 'mkdir d; echo mine >d/note; echo >.hidden'
night=1 flagged replaced --replace "$dated"
never has_warned
equal "$(files replaced)" 1
exits_with 3 flagged replaced --replace 'exit 3'
equal "$(files replaced)" 1
exits_with 2 flagged replaced '--add --replace' "$dated"

: only with --add may a run write nothing, and only if there are files
flagged added --add true
exits_with 1 flagged replaced --add true
exits_with 1 flagged added '' true
grep -q 'has written no file' said

: a user cannot have store remove what that user may not
chmod 1777 h/backup/node/users/backup
by_itself users 'echo root >kept'
never as 1001 keepfs backup store users --replace --at h -- sh -c 'echo 1 >$KEEPFS_BACKUP_DIR/a' 2>said
holds h/backup/node/users/backup/kept root
never test -e h/backup/node/users/backup/a
