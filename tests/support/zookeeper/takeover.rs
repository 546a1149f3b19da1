//! A keepfs cluster that follows an [`Ensemble`], and has the client ports of its servers.

use super::super::cluster::{Cluster, Settings, quoted};
use super::super::shell::{Background, ScriptResult, background, try_sh};
use super::super::{eventually, free_address};
use super::{Ensemble, WAIT_TIMEOUT};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Enough for the benchmark's tree on a slow machine.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(600);

impl Cluster {
    /// Imports `member`'s settings with `--follow`, and starts `count` replicas of `program`.
    pub fn succeeding(
        ensemble: &Ensemble,
        member: usize,
        program: &Path,
        count: usize,
        settings: Settings,
    ) -> Cluster {
        let addresses = (0..count).map(|_| (free_address(), None)).collect();
        let mut cluster = Cluster::prepare(program, addresses, settings);
        for (replica, address) in cluster.replicas.iter_mut().zip(&ensemble.addresses) {
            replica.zookeeper = Some(address.clone());
        }

        let config = quoted(&ensemble.config(member));
        let data = quoted(&cluster.replicas[0].data);
        let import =
            format!("{} zookeeper import {config} --follow --data {data}", quoted(program));
        let imported = try_sh(&import, IMPORT_TIMEOUT);
        assert_eq!(imported.code, Some(0), "{}", imported.err);

        let others = cluster.replicas.split_off(1);
        cluster.run(&[0]);
        cluster.wait_ready();
        cluster.replicas.extend(others);
        (1..count).for_each(|index| cluster.rejoin(index, 0));
        for replica in &cluster.replicas {
            eventually("all replicas vote", WAIT_TIMEOUT, || {
                let status = replica.status().unwrap_or_default();
                let members = status["members"].as_array().into_iter().flatten();
                members.filter(|member| member["learner"] == false).count() == count
            });
        }
        cluster
    }

    /// Runs `keepfs zookeeper cut-over` on replica `index`.
    pub fn cut_over(&self, index: usize, options: &str) -> ScriptResult {
        try_sh(&self.cut_over_command(index, options), WAIT_TIMEOUT)
    }

    /// Starts `keepfs zookeeper cut-over --wait` on replica `index`.
    pub fn await_cut_over(&self, index: usize) -> CutOver {
        let output = self.dir.path().join("cut-over.log");
        let command = self.cut_over_command(index, "--wait");
        let script = format!("{{ {command} && echo succeeded; }} > {} 2>&1", quoted(&output));
        CutOver { process: background(&script), output }
    }

    fn cut_over_command(&self, index: usize, options: &str) -> String {
        let replica = &self.replicas[index];
        format!(
            "{} zookeeper cut-over --at {} {options}",
            quoted(&replica.program),
            quoted(&replica.data)
        )
    }
}

/// A running `keepfs zookeeper cut-over --wait`. Dropping it kills it.
pub struct CutOver {
    process: Background,
    output: PathBuf,
}

impl CutOver {
    pub fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    /// Waits until its last line starts with `text`, and returns that line.
    pub fn wait_for(&mut self, text: &str) -> String {
        let mut last = String::new();
        eventually(&format!("cut-over says {text:?}"), WAIT_TIMEOUT, || {
            let is_running = self.process.is_running();
            last = self.output().lines().last().unwrap_or_default().to_owned();
            assert!(is_running || last.starts_with(text), "cut-over ended before {text:?}");
            last.starts_with(text)
        });
        last
    }

    /// Stops the members as the command says, and waits for it to succeed.
    pub fn obey(&mut self, ensemble: &mut Ensemble) {
        let advice = self.wait_for("keepfs: ready: stop");
        let index_of = |rest: &str| rest.split(' ').next().unwrap().parse::<usize>().unwrap() - 1;
        let mut followers: Vec<usize> = advice.split("server.").skip(1).map(index_of).collect();
        let leader = followers.pop().expect("the advice names the leader last");

        followers.into_iter().for_each(|index| ensemble.servers[index].kill());
        self.wait_for("keepfs: ZooKeeper has no quorum any more");
        ensemble.servers[leader].kill();
        self.wait_for("succeeded");
    }
}

impl Drop for CutOver {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- output of cut-over:\n{}", self.output());
        }
    }
}
