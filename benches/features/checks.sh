# The checks that rows share. They read standard input, and say what differs.

is() {
    local found
    found=$(cat)
    [ "$found" = "$1" ] || { echo "expected '$1', found '${found:0:200}'"; return 1; }
}

# has COUNT PATTERN: so many lines match.
has() { { grep -cE -- "$2" || :; } | is "$1"; }

# has_files DIR: there is a line for each input file in DIR.
has_files() { has "$(count_files "$1")" '[0-9]\.conf'; }
count_files() { find "$1" -name '*.conf' | wc -l; }

holds() { jq -e "$1" >/dev/null || { echo "expected $1"; return 1; }; }

etcd_value() { etcdctl get --print-value-only "$1"; }
etcd_keys() { etcdctl get --prefix --keys-only "$@"; }

# Repeats a command until it succeeds, for up to two minutes.
retry() {
    local deadline=$((SECONDS + 120))
    while ((SECONDS < deadline)); do "$@" && return; sleep 0.02; done
    echo "gave up: $*" >&2
    return 1
}
