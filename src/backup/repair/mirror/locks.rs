//! Renews the object locks of one repository.
//!
//! A bucket locks an object for a fixed period from its upload. Keys and unchanged data are
//! uploaded once, so without renewal even the newest snapshot would lose its protection.

use crate::backup::transfer::s3::{DefaultRetention, Retention, S3Bucket};
use crate::error::Error;
use crate::util::threads::Shutdown;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::Once;
use std::time::{Duration, Instant};

/// Time limit for the renewals of one sync. New snapshots wait meanwhile.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Whether a renewal has reached all objects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    Finished,
    Unfinished,
}

/// When the lock of each object ends, as far as this process has seen.
#[derive(Default)]
pub(super) struct ObjectLocks(BTreeMap<String, Timestamp>);

impl ObjectLocks {
    /// Extends to the bucket's full period each lock that has less than three quarters of it left.
    pub fn renew(
        &mut self,
        bucket: &S3Bucket,
        objects: &[String],
        shutdown: &Shutdown,
    ) -> Result<Renewal, Error> {
        let Some(first) = objects.first() else { return Ok(Renewal::Finished) };
        let Some(Retention { mode, period }) = retention(bucket, first)? else {
            return Ok(Renewal::Finished);
        };

        // An administrator can shorten locks. One object stands for all.
        let mut known = std::mem::take(&mut self.0);
        if let Some(seen) = known.get(first)
            && bucket.lock_of(first)?.until < Some(*seen)
        {
            known.clear();
        }
        self.0.extend(objects.iter().filter_map(|name| known.remove_entry(name)));

        let now = Timestamp::from_second(Timestamp::now().as_second()).expect("it is a valid time");
        let due = Some(now + period * 3 / 4);
        let began = Instant::now();
        for name in objects {
            if self.0.get(name).copied() > due {
                continue;
            }
            if began.elapsed() > TIME_LIMIT || shutdown.is_stopping() {
                return Ok(Renewal::Unfinished);
            }

            // Servers refuse to change the mode of a lock that has not ended.
            let lock = bucket.lock_of(name)?;
            let mode = lock.mode.filter(|_| lock.until > Some(now)).unwrap_or(mode);
            let until = match lock.until {
                Some(until) if Some(until) > due => until,
                _ => bucket.lock(name, mode, now + period).map(|()| now + period)?,
            };
            self.0.insert(name.clone(), until);
        }
        Ok(Renewal::Finished)
    }
}

/// Returns the bucket's default retention. Fails if `sample` shows that there is one which the
/// credentials may not read.
fn retention(bucket: &S3Bucket, sample: &str) -> Result<Option<Retention>, Error> {
    match bucket.default_retention()? {
        DefaultRetention::Some(retention) => Ok(Some(retention)),
        DefaultRetention::Hidden if bucket.lock_of(sample)?.until.is_some() => {
            Err(Error::Backup(format!(
                "cannot renew the object locks in {}: the credentials lack \
                 s3:GetBucketObjectLockConfiguration",
                bucket.url()
            )))
        }
        // Such credentials are common for a bucket without locks, so this is no failure.
        DefaultRetention::Hidden => {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                log::warn!(
                    "if {} locks objects, their locks will run out: the credentials lack \
                     s3:GetBucketObjectLockConfiguration",
                    bucket.url()
                );
            });
            Ok(None)
        }
        DefaultRetention::None => Ok(None),
    }
}
