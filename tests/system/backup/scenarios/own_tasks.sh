# The figures of a run, a missing backup and the hint of a restore name what they are about.
. "$here/../backup/scenarios/common.sh"
mkdir full empty 'in use' later
head -c 100000 /dev/urandom >full/data
touch 'in use/file'

node n "$(printf 'auto path=%s\n' "$work/full" "$work/empty")"
equal "$(backup run n | grep -o ' read:[0-9]*' | xargs)" 'read:100000 read:0'

echo "auto path=$work/later" >>$nodes/n/strategy
soon prints "n: no backup yet of $work/later" keepfs status o

never backup restore "n:$work/full" 'in use' 2>refusal
hint=$(grep -o '`keepfs[^`]*' refusal | cut -c 2-)
prints data eval "$hint --at o.data"
equal "$(ls 'in use')" file
