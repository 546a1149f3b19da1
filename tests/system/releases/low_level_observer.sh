# Tries an observer and commands of this release, while the replica of $a runs 0.1.9 below level 6.
# $OLD and $NEW are the two programs.

$OLD token --role observer --at $a >token
echo old >$a/target
export KEEPFS_OP_TIMEOUT=3s

refused() {
    local code=0
    "$@" 2>refusal || code=$?
    # A service manager tries again after 1, and not after 3.
    test $code = 1
    grep 'feature level 5.*upgrade that member to 0.1.9 first' refusal
}

mkdir o
refused $NEW mount --state o.state --name o $(cat token) o
if mountpoint -q o; then exit 1; fi
refused $NEW file rm --state o.state --name o --cluster $(cat token) /target
grep -x old $a/target
