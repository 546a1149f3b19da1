//! Lets a job wait out an outage: no mount, no daemon or no quorum.

use super::runner::JobOutcome;
use super::runner::exit_code::UNAVAILABLE;
use crate::admin::find_mount;
use crate::cli::access::TargetArgs;
use crate::cli::time_limit::{ALLOWANCE, TimeLimit};
use crate::cli::{print_error, refused_mount};
use crate::error::Error;
use crate::mount::seal;
use crate::procfs::mountinfo::{self, MountInfo};
use crate::report::problems;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A job's way to the cluster.
pub struct Online<'a> {
    site: &'a TargetArgs,
    /// The job's file, or `/` if `site` decides on the mount.
    path: PathBuf,
    /// The state directory of the observer that serves the mount.
    observer_state: Option<PathBuf>,
    deadline: Option<Instant>,
    limit: TimeLimit,
}

impl<'a> Online<'a> {
    pub fn new(site: &'a TargetArgs, path: &Path, timeout: Option<Duration>) -> Online<'a> {
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        let limit = TimeLimit::new(timeout);

        // Resolving a path inside a mount would wait for the cluster.
        let inside =
            std::path::absolute(path).ok().filter(|it| find_mount::containing(it).is_some());
        let resolve = || limit.enforce(&give_up, || find_mount::resolved(path)).ok();
        let path = inside.or_else(resolve).unwrap_or(path.to_owned());
        let mount = find_mount::containing(&path).filter(|_| !site.is_remote());
        let observer_state = limit.enforce(&give_up, || refused_mount::state_of(&mount?));

        Online { site, path, observer_state, deadline, limit }
    }

    /// Makes attempts until one starts the command, or fails for another cause than an outage.
    pub fn run(
        &self,
        mut attempt: impl FnMut() -> Result<JobOutcome, Error>,
    ) -> Result<JobOutcome, Error> {
        self.wait()?;

        let mut has_failed_online = false;
        loop {
            let outcome = attempt();
            let is_unstarted = matches!(
                outcome,
                Err(_)
                    | Ok(JobOutcome::Failed(UNAVAILABLE) | JobOutcome::Lost { started: false, .. })
            );
            if !is_unstarted || self.is_late() {
                return outcome;
            }

            // An outage may have ended just after the attempt, so one failure proves nothing.
            let is_online = !self.wait()?;
            if is_online && has_failed_online {
                return outcome;
            }
            has_failed_online = is_online;
        }
    }

    /// Waits until this host can write, and returns whether it had to.
    pub fn wait(&self) -> Result<bool, Error> {
        let mut has_waited = false;

        while let Some(outage) = self.limit.enforce(&give_up, || self.outage())? {
            if self.is_late() {
                return Err(Error::Other(format!("the cluster is not back in time: {outage}")));
            }
            if !has_waited {
                print_error(format_args!("waiting for the cluster: {outage}"));
            }

            has_waited = true;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(has_waited)
    }

    fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    /// Returns why this host cannot write now. Fails if waiting would not help.
    fn outage(&self) -> Result<Option<Error>, Error> {
        if self.site.is_remote() {
            let left = self.deadline.map(|it| it.saturating_duration_since(Instant::now()));
            return self.site.connection_error(left.map(|it| it.max(ALLOWANCE)));
        }
        self.observer_state.iter().try_for_each(|state| refused_mount::check(state))?;

        let containing = find_mount::containing(&self.path);
        if containing.is_none()
            && let Some(point) = self.path.ancestors().find(|it| seal::is_sealed(it))
        {
            return Ok(Some(Error::Other(format!("{} is not mounted", point.display()))));
        }

        let mount = match containing.map_or_else(|| self.site.root(), Ok) {
            Ok(mount) => mount,
            Err(error) => {
                let is_absent = find_mount::all().is_empty()
                    || self.site.at.given().is_some()
                    || std::env::var_os("KEEPFS_MOUNT").is_some();
                return Ok(is_absent.then_some(error));
            }
        };
        if is_dead_for_good(&mount) {
            return Err(Error::Other(format!(
                "{} is a bind mount of a mount that has ended; restart this service or container",
                mount.display()
            )));
        }

        Ok(match find_mount::status(&mount) {
            Ok(status) => problems::of_writes(&status).map(|problem| Error::Other(problem.message)),
            // A volume of one directory has no status.
            Err(_) if find_mount::root_mount(&mount).is_none() => None,
            Err(error) => Some(error),
        })
    }
}

fn give_up() -> u8 {
    print_error("the cluster is not back in time: it does not answer");
    UNAVAILABLE
}

/// Returns whether `mount` is a dead bind mount of a directory that hides a newer mount.
fn is_dead_for_good(mount: &Path) -> bool {
    let point = mount.to_owned();
    let is_dead = move || {
        rustix::fs::statfs(&point).is_err_and(|errno| find_mount::is_dead_mount(&errno.into()))
    };

    let Some(bound) = mountinfo::at(mount).filter(|it| it.root != Path::new("/")) else {
        return false;
    };
    let is_successor = |it: &MountInfo| {
        it.kind == mountinfo::TYPE && it.device != bound.device && mount.starts_with(&it.point)
    };

    mountinfo::all().iter().any(is_successor)
        && find_mount::with_timeout(mount, is_dead).unwrap_or(false)
}
