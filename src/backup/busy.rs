//! Who is at work in each node's repository on this replica: one writer, or one who removes files,
//! never both. A writer may have been told of those files.

use parking_lot::{Condvar, Mutex};
use std::collections::BTreeSet;

#[derive(Default)]
pub struct Busy {
    nodes: Mutex<Nodes>,
    tidied: Condvar,
}

#[derive(Default)]
struct Nodes {
    /// Also those whose writer waits.
    written: BTreeSet<String>,
    tidied: BTreeSet<String>,
}

/// Until it is dropped, no writer begins.
pub struct Tidying<'a>(&'a Busy, &'a str);

impl Busy {
    /// False if the node has a writer. Else it has one until [`Busy::has_written`], who begins
    /// after [`Busy::wait`]: no backup is refused because files are being removed. Never waits.
    pub fn write(&self, node: &str) -> bool {
        self.nodes.lock().written.insert(node.to_owned())
    }

    /// Until nobody removes files of the node's.
    pub fn wait(&self, node: &str) {
        self.tidied.wait_while(&mut self.nodes.lock(), |nodes| nodes.tidied.contains(node));
    }

    pub fn has_written(&self, node: &str) {
        self.nodes.lock().written.remove(node);
    }

    pub fn writers(&self) -> usize {
        self.nodes.lock().written.len()
    }

    /// `None` if somebody is at work there: files can be removed another time.
    pub fn tidy<'a>(&'a self, node: &'a str) -> Option<Tidying<'a>> {
        let mut nodes = self.nodes.lock();
        let is_free = !nodes.written.contains(node) && nodes.tidied.insert(node.to_owned());
        is_free.then(|| Tidying(self, node))
    }
}

impl Drop for Tidying<'_> {
    fn drop(&mut self) {
        self.0.nodes.lock().tidied.remove(self.1);
        self.0.tidied.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// B4
    #[test]
    fn a_writer_waits_for_who_removes_files_and_is_not_refused() {
        let busy = Busy::default();
        let tidying = busy.tidy("web1").unwrap();
        assert!(busy.tidy("web1").is_none() && busy.tidy("web2").is_some());
        assert!(busy.write("web1") && !busy.write("web1"));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| busy.wait("web1"));
            std::thread::sleep(std::time::Duration::from_millis(50));
            assert!(!writer.is_finished());
            drop(tidying);
        });
        assert!(busy.tidy("web1").is_none());
        busy.has_written("web1");
        assert!(busy.tidy("web1").is_some());
    }
}
