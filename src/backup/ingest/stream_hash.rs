//! Hashes a whole stream on a thread of its own, while the engine cuts it and hashes its chunks.

use crate::backup::file_id::{FileId, Hasher};
use crate::error::Error;
use crate::util::threads;
use crossbeam_channel::{Receiver, Sender, bounded};
use std::sync::Arc;

/// The most writes that wait to be hashed. Each has up to 1 MiB.
const QUEUED_MAX: usize = 8;

/// The SHA-256 of the data that is passed to it. Dropping it ends its thread.
#[derive(Default)]
pub struct StreamHash(Option<Worker>);

struct Worker {
    queue: Sender<Arc<Vec<u8>>>,
    result: Receiver<FileId>,
}

impl Worker {
    fn start() -> Result<Worker, Error> {
        let (queue, queued) = bounded::<Arc<Vec<u8>>>(QUEUED_MAX);
        let (done, result) = bounded(1);

        threads::spawn_child("backup hash", move || {
            let mut hasher = Hasher::default();
            queued.iter().for_each(|data| hasher.update(&data));
            let _ = done.send(hasher.finish());
        })?;
        Ok(Worker { queue, result })
    }
}

impl StreamHash {
    /// The first call starts the thread, which thus has the caller's priority.
    pub fn update(&mut self, data: Arc<Vec<u8>>) -> Result<(), Error> {
        let worker = match &mut self.0 {
            Some(worker) => worker,
            none => none.insert(Worker::start()?),
        };
        worker.queue.send(data).map_err(|_| ended())
    }

    /// Waits until all data is hashed.
    pub fn finish(self) -> Result<FileId, Error> {
        let Some(Worker { queue, result }) = self.0 else { return Ok(FileId::of(&[])) };

        drop(queue);
        result.recv().map_err(|_| ended())
    }
}

fn ended() -> Error {
    Error::Backup("the thread that hashes the stream has ended".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equals_the_hash_of_all_writes_in_order() {
        for count in [0, 1, 10 * QUEUED_MAX] {
            let writes = Vec::from_iter((0..count).map(|number| vec![number as u8; 1000 + number]));
            let mut hash = StreamHash::default();
            writes.iter().for_each(|data| hash.update(Arc::new(data.clone())).unwrap());

            assert_eq!(hash.finish().unwrap(), FileId::of(&writes.concat()));
        }
    }
}
