# Shared by the scenarios remedies_*.sh, in which the operator works on host `o`.
export KEEPFS_MOUNT=$work/o
verdicts=(OK WARNING CRITICAL UNKNOWN)
labels=(ok warning CRITICAL)

# Succeeds if `status --check`, with the further arguments, exits with $1 and matches $2.
checks_as() {
    local code=0
    keepfs status --check "${@:3}" >check.log || code=$?
    ((code == $1)) && [[ $(<check.log) == "${verdicts[$1]}: "* ]] && grep -qE "$2" check.log
}
others_agree() {
    keepfs doctor --at "$work/o" >doctor.log || :
    grep -E "^  ${labels[$1]} .*$2" doctor.log && grep " verdict  *${verdicts[$1]}: " doctor.log &&
        grep -E "$2.* \(${labels[$1]}\)$" o/.keepfs/status &&
        grep -x "verdict: *${verdicts[$1]}" o/.keepfs/status &&
        jq -e ".verdict == \"${labels[$1],,}\"" o/.keepfs/status.json &&
        grep "^keepfs_problems{severity=\"${labels[$1],,}\"} [1-9]" o/.keepfs/metrics
}
# Waits until all reports have the problem $2, with the exit code $1 as its severity.
problem() {
    soon checks_as "$1" "$2" "$work/o"
    soon others_agree "$@"
    never grep '|' check.log
}
is_fine() { soon checks_as 0 . "$work/o"; }
# Prints the command that starts with $1 from the last check.
printed() { grep -om 1 "\`$1[^\`]*" check.log | cut -c 2-; }
# Runs that command, after the `sed` script $2 has filled in its blanks.
apply() {
    local command
    command=$(printed "$1" | sed "${2-}")
    eval "$command" >>remedies.log
}
cure() { apply "$@"; is_fine; }

is_fine
