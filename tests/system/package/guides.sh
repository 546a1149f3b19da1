# What the guides assume of their hosts, how their blocks are run, and what must hold afterwards.
# guides.rs calls one function at a time, in /root of a host.
trap 'echo "failed at line $LINENO: $BASH_COMMAND"' ERR
set -E

only_on() { [ "$HOSTNAME" = "$1" ] || exit 0; }
soon() { timeout 60 bash -c "until $1; do sleep 0.2; done" &>/dev/null || eval "$1"; }
program() { printf '#!/bin/sh\n%s\n' "$2" >"$1" && chmod +x "$1"; }

prepare() {
    # In this zone it is noon, so no nightly task starts and the date stays the same.
    ln -sf "/usr/share/zoneinfo/Etc/GMT$(printf %+d $(($(date -u +%-H) - 12)))" /etc/localtime
    echo "127.0.0.1 localhost" >/etc/hosts

    mkdir -p /srv/app/conf /srv/vault tls
    echo hello | tee /srv/app/index.html /srv/vault/secret tls/{cert,key}.pem >/dev/null
    echo 'workers = 8' | tee app.conf >/srv/app/conf/app.conf
    sqlite3 /srv/app.db 'create table orders (id)'

    for name in deploy report crunch migrate resize /usr/local/bin/{report,nightly}; do
        program $name 'echo "$0" >>/root/ran; while [ -e /root/stuck ]; do sleep 0.1; done'
    done
    for name in web scheduler; do program /usr/local/bin/$name 'exec sleep 1000'; done
    program list-hosts 'exit 1'

    only_on web1
    ln -sf nc.openbsd /usr/bin/nc
    local java=(/usr/lib/jvm/default-java/bin/java -XX:TieredStopAtLevel=1
        -cp /usr/share/java/zookeeper.jar:/usr/share/java/commons-cli.jar)
    program /usr/bin/zkCli.sh "exec ${java[*]} org.apache.zookeeper.ZooKeeperMain \"\$@\""
    start_postgres
}

start_postgres() {
    local bin=$(ls -dv /usr/lib/postgresql/*/bin | tail -n 1)
    local as_user=(unshare --ipc setpriv --reuid nobody env -C /)

    ln -sf "$bin"/{psql,pg_dump,pg_dumpall,createdb,dropdb} /usr/bin
    install -d -o nobody /run/postgresql /var/lib/database
    chmod 1777 /dev/shm
    "${as_user[@]}" "$bin/initdb" --no-sync -U root /var/lib/database
    "${as_user[@]}" "$bin/pg_ctl" start -D /var/lib/database -l /var/lib/database/log -o -F

    createdb app
    psql app -c 'create table orders as select generate_series(1, 100) as id'
}

# The ways to run a block, which is $1.

run_sh() { timeout 120 bash -eo pipefail -c "$1"; }
failing() { ! run_sh "$1"; }
# The hosts have no terminal on which a command could ask.
confirmed() { run_sh "${1%$'\n'} --yes"; }
# It must still run after three seconds.
service() { timeout 3 bash -ec "$1" && false || [ $? = 124 ]; }

# It must work with the package's program, and with only that of `keepfs install`.
crontab_lines() {
    unshare --mount bash cron.sh root <<<"$1"

    keepfs install --root installed >/dev/null
    mv installed/usr/local/bin/keepfs /usr/local/bin
    unshare --mount bash -ec 'mount --bind /dev/null /usr/bin/keepfs; bash cron.sh root' <<<"$1"
    rm -r installed /usr/local/bin/keepfs
}

run_python() {
    timeout 120 python3 -c "from kazoo.client import KazooClient
zk = KazooClient()
zk.start()
$1"
}

# A strategy must be accepted.
run_ini() {
    echo "$1" >/keep/backup/strategy/trial
    rm /keep/backup/strategy/trial
}

site_service() {
    program reload-site '! grep -qs broken /keep/config/site/site.conf'
    setsid -f bash -ec "$1" &>/dev/null
}
site_script() {
    echo "$1" >deploy-site && chmod +x deploy-site
    mkdir site && echo good >site/site.conf
    ./deploy-site
}

# Here the block is $2, and $1 is the node that gets it.
task_of() { printf %s "$2" >>"/keep/backup/node/$1/strategy"; }

# Settings must be valid beside those that the host has. They add up, in a file that is not used.
run_toml() {
    [ -e trial.toml ] || cp /etc/keepfs.toml trial.toml
    echo "$1" >>trial.toml
    keepfs serve --check --config trial.toml
}
settings() { echo "$1" | tee -a trial.toml >>/etc/keepfs.toml; }

# What a block is given.

stuck_deploy() {
    [[ $HOSTNAME = web[12] ]] || return 0
    [ "$HOSTNAME" = web2 ] || touch stuck
    setsid -f keepfs lock /keep/jobs/deploy.lck -- ./deploy &>/dev/null
    soon "keepfs locks /keep/jobs/deploy.lck | grep $HOSTNAME"
}
finished_deploy() { rm -f stuck; }

broken_site() {
    only_on web1
    echo broken >site/site.conf
}

backup_of_the_tree() {
    only_on web1
    soon 'keepfs backup ls .keepfs-tree'
}

scheduler() {
    only_on web7
    soon 'test -e /keep/backup/.orders/web7@*'
}

nas() { mkdir -p /mnt/nas && mount -t tmpfs nas /mnt/nas; }

zookeeper_secrets() {
    only_on web1
    umask 077
    openssl req -config /dev/null -x509 -newkey rsa:2048 -nodes -subj /CN=web1 \
        -addext subjectAltName=DNS:web1 -keyout key.pem -out /etc/keepfs-zookeeper-ca.pem
    cat /etc/keepfs-zookeeper-ca.pem key.pem >/etc/keepfs-zookeeper.pem
    echo kafka=PASSWORD >/etc/keepfs-zookeeper.users
}

web3_stopped() {
    only_on web3
    keepfs stop /keep
}

check_results() {
    only_on web1

    : the task of Getting started still runs every night, and restores
    keepfs backup check web1 | grep -A 1 'auto /etc$' | grep 02:00
    date >/etc/new-file
    keepfs backup run web1
    keepfs backup restore web1:/etc /tmp/etc-again
    diff -r --no-dereference -x keepfs.key /etc /tmp/etc-again

    : every other node runs, and can be read back
    for node in web2 db1 vault web7; do keepfs backup run $node; done
    for node in /keep/backup/node/*; do keepfs backup verify "$node"; done

    : the right dump was restored, and the drill rejects what is none
    [ "$(psql -Atc 'select count(*) from orders' app_copy)" = 100 ]
    if echo 'this is not a dump;' | /usr/local/bin/check-dump; then false; fi
    grep "COPY public.orders" app.sql
    diff -r /srv/app /tmp/app

    : the jobs have run, and nothing needs an operator
    for job in ./{crunch,deploy,migrate,report,resize} /usr/local/bin/report; do
        grep -x $job ran
    done
    soon 'keepfs status --check && keepfs backup status'
}
