//! Conversion of rejections, cluster failures and I/O errors to fuser's [`Errno`].

use crate::cluster::Failure;
use crate::error::errno_of;
use crate::tree::Refusal;
use fuser::Errno;
use std::io;

pub fn of_refusal(refusal: Refusal) -> Errno {
    Errno::from_i32(refusal.errno())
}

/// Returns the errno for an operation on a name. See [`Failure::errno_by_name`].
pub fn of_name_failure(failure: Failure) -> Errno {
    match failure {
        Failure::Refused(Refusal::OVER_QUOTA) => Errno::EDQUOT,
        other => Errno::from_i32(other.errno_by_name()),
    }
}

pub fn of_failure(failure: Failure) -> Errno {
    Errno::from_i32(failure.errno_with_quotas())
}

pub fn io_of_failure(failure: Failure) -> io::Error {
    io::Error::from_raw_os_error(failure.errno_with_quotas())
}

pub fn of_error(error: &io::Error) -> Errno {
    Errno::from_i32(errno_of(error))
}
