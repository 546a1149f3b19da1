# Prints the line of the row `name`, from the samples of meter.sh, sorted by time.

function median(side, count) {
    count = turns[side]
    return (time[side, int((count + 1) / 2)] + time[side, int(count / 2) + 1]) / 2000
}

{ time[$2, ++turns[$2]] = $1; cpu[$2] += $3 }
$2 == "keepfs" { commits += $4; syncs += $5; bytes += $6 }

END {
    for (side in turns)
        if (side != "keepfs" && (best == "" || median(side) < median(best))) best = side
    for (side in turns)
        if (side != "keepfs" && side != best)
            others = others sprintf("%s %.1f ", side, median(side))

    rounds = turns["keepfs"]
    printf "| %s | %.1f | %s | %.1f | %.2f | %.0f | %.0f | %.0f | %.0f | %.0f | %s|\n",
        name, median("keepfs"), best, median(best), median(best) / median("keepfs"),
        cpu["keepfs"] / rounds, cpu[best] / rounds,
        commits / rounds, syncs / rounds, bytes / rounds / 1000, others
}
