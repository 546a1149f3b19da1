# A rotation needs upgraded replicas. `finish` names the observers that still run 0.1.7.
. "$here/rotation_steps.sh"

RELEASE=$release observe old "$(new_token)"
restart
rotate begin
fails_with 'with replicas of 0.1.8 or later' keepfs key renew --at "$work/h"

kill "${pid[o]}"
wait "${pid[o]}"
launch o
soon is_ready o
soon keepfs key renew --at "$work/h"
rotate switch
RELEASE=$release observe fresh "$(new_token)"

rotate finish
grep -x ".*jobs: old ($work/old)" step.log
is_refused old
echo moved >h/f
holds fresh/f moved
