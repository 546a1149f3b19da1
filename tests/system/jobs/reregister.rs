//! Tests of `--reregister`: entries that come back after a lost session.

use super::{SOON, run_script};
use crate::support::cluster::Cluster;
use crate::support::shell::Background;
use crate::support::{can_make_namespaces, can_mount, eventually};
use std::fs;

const MAKE_REGISTRY: &str =
    "mkdir -m 2777 $a/web; $k role $a/web ephemeral --bind process --reregister";

/// Starts a process that runs `script` in `directory` and then sleeps.
fn service(cluster: &Cluster, directory: &str, script: &str) -> Background {
    let up = cluster.dir.path().join("up");
    let script = format!("cd {directory}; {script}; cd /; : >{}; exec sleep 1000", up.display());
    let service = cluster.background(&script);

    eventually("the service has registered", SOON, || fs::remove_file(&up).is_ok());
    service
}

/// Waits until the state file of a daemon contains `text`.
fn wait_until_stored(cluster: &Cluster, index: usize, text: &str) {
    let data = cluster.replicas[index].data.display();
    run_script(cluster, &format!("soon grep -r --exclude='*.new' {text} {data}/registered"));
}

/// R7: a replica and an observer are paused beyond their session. Entries return in the order of
/// their directories and names, so `zz` is the last.
#[test]
fn entries_return_as_they_were_unless_they_have_ended() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.add_observer(None, Vec::new());
    cluster.transfer_leadership(0);
    let others = "mkdir $a/q $a/plain; $k role $a/q queue; touch $a/q/{c,d}
        $k role $a/plain ephemeral --bind process";
    run_script(&cluster, &format!("{others}; {MAKE_REGISTRY}"));

    let register = "echo old >$h-file; echo new >$h-file; chown 7:8 $h-file; ln -s to $h-link
        mkdir -p $h-dir/sub; echo deep >$h-dir/sub/f; mv ../q/$h $h-claim
        touch ../plain/$h $h-removed $h-taken $h-zz";
    let start = |script: &str| {
        ["c", "d"].map(|h| service(&cluster, &format!("${h}/web"), &format!("h={h}; {script}")))
    };
    let services = start(register);
    let exiting = start("touch $h-exited");
    cluster.sh("cd $a/web; rm ?-removed; chmod 640 ?-file; setfattr -n user.x -v 1 ?-file
        sync $c $d");
    let describe = "stat -c '%N %a %u %g' ?-file ?-link ?-dir ?-dir/sub ?-dir/sub/f
        getfattr -d ?-file; cat ?-file ?-dir/sub/f";
    let before = cluster.sh(&format!("cd $a/web; {describe}"));

    cluster.replicas[2..].iter().for_each(|host| host.signal(libc::SIGSTOP));
    run_script(&cluster, "soon test ! -e $a/web/c-zz -a ! -e $a/web/d-zz");
    drop(exiting);
    let _other = service(&cluster, "$a/web", "echo other | tee c-taken >d-taken");
    cluster.replicas[2..].iter().for_each(|host| host.signal(libc::SIGCONT));

    let first_seen = "until test -e $a/web/c-file; do :; done; echo $(<$a/web/c-file)";
    assert_eq!(run_script(&cluster, first_seen), "new");
    for mount in ["$a", "$c", "$d"] {
        let script = format!("soon ls {mount}/web/{{c,d}}-zz; cd {mount}/web; {describe}");
        assert_eq!(run_script(&cluster, &script), before, "{mount}");
    }
    assert_eq!(
        cluster.sh("echo $(ls -A $a/web; ls $a/plain; ls $a/q; cat $a/web/?-taken)"),
        "c-dir c-file c-link c-taken c-zz d-dir d-file d-link d-taken d-zz c d other other"
    );

    drop(services);
    eventually("the entries end with their processes", SOON, || {
        cluster.sh("ls -A $a/web") == "c-taken\nd-taken"
    });
}

/// R7: entries return after each crash of a replica or an observer, but not after a reboot.
#[test]
fn entries_return_after_a_crash_of_the_daemon() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.add_observer(None, Vec::new());
    run_script(&cluster, MAKE_REGISTRY);

    for (index, web) in [(1, "$b/web"), (0, "$a/web")] {
        let _running = service(&cluster, web, "echo 80 >running");
        for round in ["first", "second"] {
            let exiting = service(&cluster, web, "touch exited");
            cluster.sh(&format!("setfattr -n user.round -v {round} {web}/running"));
            wait_until_stored(&cluster, index, round);

            cluster.replicas[index].kill();
            drop(exiting);
            cluster.run(&[index]);
            cluster.replicas[index].wait_ready();

            let script = format!(
                "cd {web}; soon ls running; ls -A; cat running; getfattr --only-values -d running"
            );
            assert_eq!(run_script(&cluster, &script), format!("running\n80\n{round}"));
        }

        let host = &mut cluster.replicas[index];
        host.kill();
        let files = format!("{}/registered/*", host.data.display());
        cluster.sh(&format!("sed -i 1s/$(cat /proc/sys/kernel/random/boot_id)/earlier/ {files}"));
        cluster.run(&[index]);
        cluster.replicas[index].wait_ready();

        let log = cluster.replicas[index].log();
        let script = format!("soon grep 'another boot' {}; ls -A {web}", log.display());
        assert_eq!(run_script(&cluster, &script), "");
    }
}

/// R7: a daemon can crash after it has reregistered an entry, and before it has stored that.
#[test]
fn an_entry_returns_from_an_outdated_state_file() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.transfer_leadership(1);
    run_script(&cluster, MAKE_REGISTRY);
    let _running = service(&cluster, "$a/web", "echo address >running");
    wait_until_stored(&cluster, 0, "address");
    cluster.replicas[0].kill();
    cluster.sh("cp -a ${a%/*}/data/a/registered $a.outdated");

    for _ in 0..2 {
        cluster.sh("cp $a.outdated/* ${a%/*}/data/a/registered");
        cluster.run(&[0]);
        cluster.replicas[0].wait_ready();
        run_script(&cluster, "soon grep address $a/web/running");
        cluster.replicas[0].kill();
    }
}

/// R7: the option needs `--bind process`, and applies to the entries that are bound already.
#[test]
fn the_option_is_shown_set_and_removed() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let script = r#"mkdir $a/web; role() { $k role $a/web "$@" || echo $?; $k role $a/web; }
        stored() { test "$(cat $a/../data/a/registered/* | grep -ac early)" = $1; }
        role ephemeral --reregister; role ephemeral --bind process; touch $a/web/early
        role --reregister; soon stored 1; role --no-reregister; soon stored 0
        $k role $a/web --reregister; $k role $a/web plain; role ephemeral --bind process"#;

    let bound = "ephemeral --bind process";
    let expected = format!("1\nplain\n{bound}\n{bound} --reregister\n{bound}\n{bound}");
    assert_eq!(run_script(&cluster, script), expected);
}
