# A tool that keepfs does not know may fail to write `backup`. If it succeeds, its data is stored.
. "$here/../backup/scenarios/common.sh"
. "$here/renamed.sh"
. "$scenarios/tool_table.sh"
# These are unknown under their own names.
unset 'tools[go]' 'tools[java]' 'tools[node]' 'tools[python]'

export HOME=$work sftp="-q -D $work/copies/sftp-server.x"
succeeded=0
for tool in "${!tools[@]}"; do
    mkdir h/backup/node/$tool
    export f=$work/h/backup/node/$tool/backup

    for size in 9k 10k 1500k; do
        { echo $tool; head -c 64k /dev/zero; head -c $size /dev/urandom; head -c 64k /dev/zero; } >data
        PATH=$renamed bash -eo pipefail -c "${tools[$tool]}" >said 2>&1 || { echo "$tool: $(cat said)"; continue; }
        cmp data $nodes/$tool/backup || fail "$tool, $size: $(cat said)"
        succeeded=$((succeeded + 1))
    done
done
((succeeded > 0)) || fail 'no tool has succeeded'
