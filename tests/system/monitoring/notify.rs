//! Problems reach the operator: through a real mail server, and through a command.

use super::until;
use crate::support::cluster::{Cluster, Settings};
use crate::support::guest::ObserverProcess;
use crate::support::needs::has_programs;
use crate::support::network::Network;
use crate::support::{KEEPFS, can_make_namespaces, can_mount, shell};
use std::path::Path;

/// Makes dma the sendmail of this test's mount namespace. It knows no other host and no alias.
fn mount_mail_server() {
    shell::sh(
        r#"dma=$(dirname "$(realpath "$(command -v dma)")")
        mount -t tmpfs none /var/spool
        mount -t tmpfs -o mode=2775,gid="$(id -g mail)" none /var/mail
        install -d -m 770 -g mail /var/spool/dma
        install -m 660 -g mail /dev/null /var/mail/root
        mkdir -p /run/etc/dma
        touch /run/etc/aliases /run/etc/dma/dma.conf
        mount -t overlay -o lowerdir=/run/etc:/etc none /etc
        mount -t overlay -o "lowerdir=$dma:/usr/sbin" none /usr/sbin"#,
    );
}

/// Prints each mail's subject on one line.
const SUBJECTS: &str = "formail -s formail -czx Subject: </var/mail/root";

/// Gives the node `name` a task that fails unless `$a.source` exists.
fn add_node(cluster: &Cluster, name: &str, settings: &str) {
    cluster.sh(&format!(
        r#"n=$a/backup/node/{name}; echo data >$a.source; mkdir $n; echo a >$n/host
           echo "full command='cat $a.source' {settings}" >$n/strategy; echo full >$n/run"#
    ));
}

/// It mostly sleeps, because a problem must last a minute.
#[test]
fn three_incidents_send_one_mail_each_and_one_at_their_end() {
    if !can_mount() || !can_make_namespaces() || !has_programs(&["dma", "formail"]) {
        return;
    }
    mount_mail_server();
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), network.addresses(), &[]);
    let data = cluster.replicas[1].data.display().to_string();
    cluster.sh(&format!(
        "cd {data}; mount -t tmpfs -o size=200m,mode=700 none {data}; cp -a . {data}"
    ));
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    add_node(&cluster, "db", "");

    let restart = |cluster: &mut Cluster, index: usize| {
        cluster.replicas[index].stop();
        cluster.run(&[index]);
        cluster.wait_ready();
    };
    (0..3).for_each(|index| restart(&mut cluster, index));
    cluster.transfer_leadership(0);
    until(&cluster, &format!("{KEEPFS} status --check $a"));

    cluster.sh(&format!(
        "rm $a.source; ! echo full >$a/backup/node/db/run
         cd {data}; fallocate -l $(($(df -k --output=avail . | tail -1) - 19000))K x"
    ));
    network.cut(2);
    until(&cluster, &format!("[ $({SUBJECTS} | wc -l) -ge 4 ]"));

    // Another sender has the ends to send.
    until(&cluster, r#"jq -e 'all(.stage == "told")' $a/backup/.notified"#);
    cluster.sh(&format!("rm {data}/x; echo data >$a.source"));
    network.heal(2);
    cluster.transfer_leadership(1);
    until(&cluster, "echo full >$a/backup/node/db/run");
    until(&cluster, &format!("[ $({SUBJECTS} | grep -c resolved) -ge 4 ]"));

    let subjects = cluster.sh(&format!("{SUBJECTS} | tr -s ' \t' ' '"));
    let mails = cluster.sh("cat /var/mail/root");
    for (severity, problem) in [
        ("warning", "on a: backup of db: full: "),
        ("warning", "on b: the disk of b is filling up"),
        ("warning", "on c: replica c is unreachable"),
        ("critical", "on c: no quorum"),
    ] {
        for word in [severity, "resolved"] {
            assert_eq!(subjects.matches(&format!("keepfs {word} {problem}")).count(), 1, "{mails}");
        }
    }
    assert_eq!(subjects.lines().count(), 8, "{mails}");
    assert!(mails.contains("Remedy:  free some space there"), "{mails}");
}

#[test]
fn doctor_says_where_messages_go_and_sends_a_test() {
    if !can_mount() || !can_make_namespaces() || !has_programs(&["dma", "formail"]) {
        return;
    }
    let cluster = Cluster::start(1);
    let doctor = format!("{KEEPFS} doctor --at $a");
    until(&cluster, &format!("{doctor} | grep 'ok  *notify .* go nowhere'"));
    cluster.sh(&format!("grep 'WRONG .* a sends no messages' <({doctor} --test-notify)"));

    mount_mail_server();
    until(&cluster, &format!("{doctor} | grep 'go by mail to root on a'"));
    cluster.sh(&format!("{doctor} --test-notify | grep 'a test message was sent'"));
    until(&cluster, &format!("{SUBJECTS} | grep 'keepfs test on a'"));
}

/// Appends each message to `/run/told`, once that exists.
const COMMAND: Settings = &[(
    "KEEPFS_NOTIFY",
    r#"[ -e /run/told ] || exit
       echo "$KEEPFS_EVENT $KEEPFS_KIND $KEEPFS_HOST $(tr '\n' ' ')" >>/run/told"#,
)];

#[test]
fn a_failed_backup_is_sent_at_once_and_retried_across_a_restart() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let mut cluster = Cluster::start_with(1, COMMAND);
    let notify = r#"notify='echo \"\$KEEPFS_ALARM\" >>$a.alarms; cat >$a.text'"#;
    add_node(&cluster, "db", notify);
    add_node(&cluster, "secret", "");
    cluster.sh("n=$a/backup/node; chmod 700 $n/secret; rm $a.source
        ! echo full >$n/db/run; ! echo full >$n/secret/run");

    until(&cluster, "grep '^Problem: backup of db: full: ' $a.text");
    until(&cluster, "grep '\"stage\":\"told\"' $a/backup/.notified-tasks");
    until(&cluster, "grep 'a cannot send a message' $a/.keepfs/status");
    until(&cluster, "grep secret $a/backup/.notified");

    cluster.replicas[0].stop();
    cluster.sh("touch /run/told");
    cluster.run(&[0]);
    cluster.wait_ready();
    until(&cluster, "grep '^problem backup a .*backup of db: .*Remedy: .*backup run db' /run/told");
    until(&cluster, "grep 'backup of secret: the node is private' /run/told");
    until(&cluster, "! grep 'cannot send' $a/.keepfs/status");
    assert_eq!(cluster.sh("wc -l </run/told; grep -c 'cat ' /run/told"), "2\n1");
    assert_eq!(cluster.sh("cut -d: -f1,2 $a.alarms"), "db: full");
}

/// It mostly sleeps.
#[test]
fn a_failure_is_sent_although_it_has_passed_and_once_although_its_node_moves() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let cluster = Cluster::start_with(3, COMMAND);
    cluster.sh(&format!(
        "touch /run/told; n=$a/backup/node; mkdir $n/{{empty,cut,good,moved}}
        store() {{ {KEEPFS} backup store --at $a $1 -- sh -c \"$2\"; }}
        for name in empty cut good moved; do echo stream >$n/$name/strategy; done
        for name in empty cut good moved; do store $name 'echo dump'; done
        ! store empty 'exit 3'; store empty 'echo dump'
        ! store cut 'seq 99999 | gzip | head -c 9999'; store cut 'echo dump'
        echo a >$n/moved/host; ! store moved 'exit 3'"
    ));
    until(&cluster, "grep 'backup of moved' /run/told");

    cluster.sh("echo b >$a/backup/node/moved/host");
    until(&cluster, "[ $(grep -c ^resolved /run/told) -ge 2 ]");
    let told = cluster.sh("sed -E 's/^(\\w+) .*backup of (\\w+).*/\\1 \\2/' /run/told | sort");
    assert_eq!(told, "problem cut\nproblem empty\nproblem moved\nresolved cut\nresolved empty");
    cluster.sh(&format!("for name in empty cut; do {KEEPFS} backup status --at $a $name; done"));
}

/// It mostly sleeps.
#[test]
fn a_replica_sends_the_problem_that_only_an_observer_can_see() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let cluster = Cluster::start_with(1, COMMAND);
    let observer = ObserverProcess::start(&cluster, "g", &[]);
    cluster.sh("touch /run/told; mkdir $a/directory");

    let mount = observer.mount.display();
    let _holder = cluster.background(&format!("flock {mount}/directory sleep 600"));
    until(&cluster, "grep '^problem unsafe_lock g .*Sent by a' /run/told");
    assert_eq!(cluster.sh("wc -l </run/told"), "1");
}
