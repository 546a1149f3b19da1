# systemd asks about the mount in its main process, which must stay free to start the daemon.
hosts web1
replicas web1
unit() { printf '%s\n' "${@:2}" >web1/etc/systemd/system/$1; }
shown() { on web1 timeout 5 systemctl show -P "$2" "$1"; }
has() { [ "$(shown "$1" "$2")" = "$3" ]; }

# The first has the lines that the manual of release 0.1.7 gave.
checks=(AssertPathIsMountPoint ConditionPath{Exists,IsDirectory,IsReadWrite} RequiresMountsFor)
for check in "${checks[@]}"; do
    unit $check.service [Unit] $check=/keep [Service] Type=oneshot RemainAfterExit=yes ExecStart=true
done
unit app.service [Unit] After=keepfs.service RequiresMountsFor=/keep/app.lck [Service] \
    'ExecStart=keepfs lock /keep/app.lck /shared/job app'
on web1 'systemctl daemon-reload; systemctl start app'
soon runs app
job=$(shown app MainPID)

crash() {
    daemon=$(shown keepfs MainPID)
    on web1 "kill -KILL $daemon"
    soon has keepfs MainPID 0
}

crash
on web1 timeout 5 systemctl start "${checks[@]}"
for check in "${checks[@]}"; do has $check ActiveState active; done
on web1 timeout 5 systemctl daemon-reload
soon writes web1
soon runs app
equal "$(shown app MainPID)" "$job"

# A shutdown that finds no daemon ends too.
crash
power_off RTMIN+4 web1
