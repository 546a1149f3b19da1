//! The `flock` locks that the kernel keeps itself, from `/proc/locks`.
//!
//! On a keepfs mount those are the locks of directories and special files.

/// A lock that is held, and not only awaited.
#[derive(Debug, PartialEq)]
pub(crate) struct LocalLock {
    pub pid: u32,
    pub ino: u64,
}

/// Returns the locks on the filesystem `device`, which is `MAJOR:MINOR`. Takes some milliseconds.
pub(crate) fn on(device: &str) -> Vec<LocalLock> {
    super::lock_table().lines().filter_map(|line| parse(line, device)).collect()
}

fn parse(line: &str, device: &str) -> Option<LocalLock> {
    let words = Vec::from_iter(line.split([' ', ':']).filter(|word| !word.is_empty()));
    let [_, "FLOCK", _, _, pid, major, minor, ino, ..] = words[..] else { return None };

    let [major, minor] = [major, minor].map(|number| u32::from_str_radix(number, 16).ok());
    let lock = LocalLock { pid: pid.parse().ok()?, ino: ino.parse().ok()? };
    (format!("{}:{}", major?, minor?) == device).then_some(lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_held_flock_of_the_device_counts() {
        let held = "1: FLOCK  ADVISORY  WRITE 42 00:39:17 0 EOF";
        assert_eq!(parse(held, "0:57"), Some(LocalLock { pid: 42, ino: 17 }));
        assert_eq!(parse(held, "0:39"), None);
        assert_eq!(parse(&held.replace("FLOCK", "-> FLOCK"), "0:57"), None);
    }
}
