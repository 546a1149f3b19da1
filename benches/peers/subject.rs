//! The clusters behind one column of the result.

use super::system::System;
use super::warm_up;
use super::workload::Workload;
use std::io;
use std::time::Duration;

/// A peer has one cluster. A build of keepfs can have one for its mounts and one for its listeners.
pub struct Subject {
    /// A workload runs on the first that supports it, and leaders are killed in the very first.
    pub systems: Vec<Box<dyn System>>,
}

impl Subject {
    /// Returns the cluster that runs `workload`, or `None` if none can.
    pub fn system_for(&self, workload: Workload) -> Option<&dyn System> {
        self.index_for(workload).map(|index| &*self.systems[index])
    }

    fn index_for(&self, workload: Workload) -> Option<usize> {
        self.systems.iter().position(|system| workload.runs_on(&**system))
    }

    /// Warms each cluster up with its share of `workloads`, on disks of full speed.
    pub fn warm_up(&self, workloads: &[Workload], limit: Duration) -> io::Result<()> {
        for (index, system) in self.systems.iter().enumerate() {
            let own = workloads.iter().filter(|workload| self.index_for(**workload) == Some(index));
            let mut own = Vec::from_iter(own.map(|workload| workload.on_fast_disks()));
            own.sort();
            own.dedup();

            if !own.is_empty() {
                warm_up::run(&**system, &own, limit)?;
            }
        }
        Ok(())
    }
}
