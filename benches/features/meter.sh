# Measures one turn of $side: its time, its CPU time, and for keepfs the log and the traffic.

# Sets $cpu to the milliseconds used by this shell, its ended children and the side's servers.
read_cpu() {
    local fields field seconds pid
    times >/run/times
    read -rd '' -a fields </run/times
    cpu=0
    for field in "${fields[@]}"; do
        seconds=${field#*m}
        cpu=$((cpu + ${field%m*} * 60000 + 10#${seconds//[.s]/}))
    done

    for pid in ${pids_of[${side%%-*}]-}; do
        read -ra fields <"/proc/$pid/stat"
        cpu=$((cpu + (fields[13] + fields[14] + fields[15] + fields[16]) * 10))
    done
}

# Sets $commits and $syncs to the counts of the replica at $HTTP.
read_log() {
    commits=0 syncs=0
    [ "$side" = keepfs ] || return 0

    read -r commits syncs < <(curl -fsS "$HTTP/metrics" | awk '{ of[$1] = $2 }
        END { print of["keepfs_entries_applied_total"], of["keepfs_log_sync_seconds_count"] }')
}

# Sets $bytes to the traffic on loopback.
read_traffic() {
    local text
    read -rd '' text </proc/net/dev
    [[ $text =~ lo:\ *([0-9]+) ]] && bytes=${BASH_REMATCH[1]}
}

# Starts the measurement, or starts it again after a preparation.
go() {
    read_log
    read_traffic
    read_cpu
    before=("$cpu" "$commits" "$syncs" "$bytes") started=${EPOCHREALTIME/./}
}

# Ends the measurement, and keeps the exit code of the command before it.
stop() {
    local code=$? ended=${EPOCHREALTIME/./}
    read_cpu
    read_traffic
    read_log

    echo $((ended - started)) "$side" $((cpu - before[0])) $((commits - before[1])) \
        $((syncs - before[2])) $((bytes - before[3])) >>/run/samples
    return $code
}
