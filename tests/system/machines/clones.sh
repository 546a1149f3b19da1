# A replica, an observer with backups and one without are cloned while they run.
hosts web1 web2 web3 web7
replicas web1 web2 web3
observer web7 --backups
echo production >web7/srv/who
soon on web7 'keepfs backup schedule /srv --period daily && keepfs backup run web7'
on web7 'mkdir /keep/backup/node/db && echo production >/keep/backup/node/db/backup'

clone() {
    create $2
    on $1 pkill -STOP -x keepfs
    cp -a $1/{etc,srv} $2
    cp -a $1/var/lib $2/var
    on $1 pkill -CONT -x keepfs
    cp -a usr/$1/upper/. $2/usr
    identify $2
}
restored() { soon on $1 keepfs backup run web7; on web1 keepfs backup restore web7:/srv/who -; }

clone web3 web4
sed -i '/^listen/s/0\.3:/0.4:/' web4/etc/keepfs.toml
clone web7 web8
echo test >web8/srv/who
soon says web1 ^OK
power_on web4 web8

for host in web1 web3; do soon says $host '10.77.0.4 runs a clone of replica web3'; done
for host in web1 web2 web8; do soon says $host 'web8 is a clone of observer web7'; done
soon says web1 'web3 +10.77.0.3:'
writes web3
equal "$(restored web7)" production
never on web8 'echo test >/keep/backup/node/db/backup'
equal "$(on web1 keepfs backup restore db -)" production
power_off KILL web4

# A clone that only mounts is no problem.
on web8 'sed -i s/--backups// /etc/default/keepfs-mount && systemctl restart keepfs-mount'
soon says web1 ^OK
writes web7
writes web8

# A clone can replace its original.
power_off KILL web7
cp web7/etc/default/keepfs-mount web8/etc/default
on web8 'find /var/lib/keepfs -name machine -delete && systemctl restart keepfs-mount'
equal "$(restored web8)" test
