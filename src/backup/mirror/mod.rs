//! One more copy of each repository, in a bucket: a peer that takes files and gives them back, and
//! can do nothing by itself. So a replica does for it what peers do for themselves (`pass.rs`): of
//! the holders that have this bucket, the first by name that is at work and gets through.
//!
//! No writer waits for it, and it is none of a strategy's `copies`.

mod pass;

use super::Context;
use super::bucket::Bucket;
use super::files::RepositoryFile;
use super::peers::{Here, InBucket, Place};
use crate::error::Error;
use crossbeam_channel::RecvTimeoutError;
use pass::Pass;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the bucket is listed although nothing has changed here, at least.
const LOOK_EVERY: Duration = Duration::from_secs(3600);
/// After a failure, so many of the keeper's rounds pass.
const ROUNDS_AFTER_FAILURE: u32 = 6;

pub struct Mirror {
    context: Arc<Context>,
    bucket: Arc<Bucket>,
    /// By node: what its last pass began with, and when the next is due in any case.
    last: BTreeMap<String, (Seen, Instant)>,
}

/// What calls for a pass when it changes: the newest snapshot, all of them, and the small files.
type Seen = (Option<String>, Vec<RepositoryFile>, Vec<String>);

impl Mirror {
    pub fn new(context: Arc<Context>, bucket: Arc<Bucket>) -> Mirror {
        Mirror { context, bucket, last: BTreeMap::new() }
    }

    /// Until the backup stops.
    pub fn run(mut self) {
        let (context, pause) = (self.context.clone(), self.context.config.catch_up);
        while let Err(RecvTimeoutError::Timeout) = context.stopping.recv_timeout(pause) {
            let places = context.places();
            for (node, standing) in context.overview.all() {
                let here = standing.here;
                if here.elsewhere || places.iter().any(|place| self.yields_to(place, &node)) {
                    self.last.remove(&node);
                    context.overview.set_bucket(&node, None);
                } else if let Err(error) = self.look_after(&node, &here) {
                    let before = here.bucket.unwrap_or_else(|| self.empty());
                    if before.problem.is_none() && !context.is_stopping() {
                        log::error!("backup of {node}: {error}");
                    }
                    // The first reason stays: each other one would be an entry of the log.
                    let problem = before.problem.clone().or_else(|| Some(error.to_string()));
                    context.overview.set_bucket(&node, Some(InBucket { problem, ..before }));
                }
            }
        }
    }

    fn yields_to(&self, other: &Place, node: &str) -> bool {
        let bucket = other.has.get(node).and_then(|here| here.bucket.as_ref());
        let does_it = bucket.is_some_and(|it| it.url == self.bucket.url() && it.problem.is_none());
        does_it && other.is_here && other.peer.name < self.context.peers.me().name
    }

    fn empty(&self) -> InBucket {
        InBucket { url: self.bucket.url().to_owned(), ..InBucket::default() }
    }

    fn look_after(&mut self, node: &str, here: &Here) -> Result<(), Error> {
        let Context { overview, config, .. } = &*self.context;
        if here.bucket.is_none() {
            // It says so a round before it begins, so that the others need not.
            overview.set_bucket(node, Some(self.empty()));
            return Ok(());
        }
        let repository = self.context.repository(node)?;
        let store = &repository.store;
        let seen = (here.snapshot.clone(), store.counted()?, pass::small_files(store)?);
        if self.last.get(node).is_some_and(|(last, due)| *last == seen && Instant::now() < *due) {
            return Ok(());
        }
        let passed =
            Pass::begin(&self.context, &self.bucket, &repository).and_then(|it| it.run(node));
        let pause = match passed {
            Ok(_) => LOOK_EVERY.min(config.grace),
            Err(_) => config.catch_up * ROUNDS_AFTER_FAILURE,
        };
        self.last.insert(node.to_owned(), (seen, Instant::now() + pause));
        let (verified, snapshot) = (passed?, here.snapshot.clone());
        overview.set_bucket(node, Some(InBucket { snapshot, verified, ..self.empty() }));
        Ok(())
    }
}
