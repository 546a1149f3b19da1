# Each daemon of web3 lives long enough to renew its session, and dies before it has a lease.
hosts web1 web2 web3
on web3 mount -t tmpfs -o size=100m none /var/lib
replicas web1 web2 web3
on web3 systemd-run -q flock /keep/job.lck /shared/job first
soon runs first
on web1 systemd-run -q flock /keep/job.lck /shared/job second

# Crashes with a lease in between cost no lock, however many they are.
for _ in 1 2 3 4 5; do
    on web3 'systemctl kill --kill-whom main -s KILL keepfs; systemctl restart keepfs'
    soon writes web3
done
soon runs first

fill() {
    on web3 'cat /dev/zero >>/var/lib/filler; truncate -s -300K /var/lib/filler'
    on web1 dd if=/dev/urandom of=/keep/big bs=900k count=1
    journal web3 -t keepfs | grep 'raftlog: No space'
}
soon fill
soon runs second
never runs first
soon on web3 'journalctl -t keepfs | grep "its locks are given up"'

on web3 rm /var/lib/filler
soon writes web3
soon not on web3 pgrep -x job
soon on web3 flock -n /keep/other.lck true
