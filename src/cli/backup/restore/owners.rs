//! Chooses the owners of restored files, and checks them before anything is written.

use super::Args;
use crate::backup::restore::{Frame, Mapping, Owners, Wanted, receive};
use crate::error::Error;
use rustix::process::geteuid;
use serde_json::{Value, json};
use std::io::Read;

pub(super) fn mapping(args: &Args) -> Mapping {
    match (args.owners_by_name, args.owners_by_number) {
        (true, _) => Mapping::ByName,
        (_, true) => Mapping::ByNumber,
        _ => Mapping::Unchosen,
    }
}

/// Returns the arguments of `backup.select` for the entries that [`check`] needs, or `None` if the
/// restore can give no file to another owner.
pub(super) fn listing_request(args: &Args) -> Option<Value> {
    let is_safe =
        args.owners_by_number || args.dry_run || args.is_to_stdout() || !geteuid().is_root();

    (!is_safe).then(|| {
        json!({
            "target": args.target, "filter": args.filter(), "with_data": false,
            "details": Wanted::OwnerNames,
        })
    })
}

/// Fails if an entry in `listing` would go to another user or group than its own.
pub(super) fn check(args: &Args, listing: &mut dyn Read) -> Result<(), Error> {
    let mut owners = Owners::new(mapping(args));
    let mut depth = 0;

    loop {
        match receive(listing).map_err(Error::network("read from", "the daemon"))? {
            Frame::Entry(mut entry) => {
                owners.resolve(&mut entry);
                depth += 1;
            }
            Frame::End if depth <= 1 => return owners.check(),
            Frame::End => depth -= 1,
            _ => {}
        }
    }
}
