//! Names what ZooKeeper allowed with the imported znodes, and keepfs does not.

use crate::limits::{
    ACL_BYTES_MAX, EPHEMERALS_MAX, ZOOKEEPER_RESPONSE_BYTES_MAX, ZOOKEEPER_SESSIONS_MAX,
};
use crate::util::escape;
use crate::zookeeper::import::Progress;
use crate::zookeeper::import::convert::Inventory;
use crate::zookeeper::settings::Settings;
use bytesize::ByteSize;

/// Warns of each difference that the data shows to matter. A limit is named once the data has
/// reached half of it.
pub(super) fn report(inventory: &Inventory, settings: &Settings, progress: &dyn Progress) {
    let warn = |text: String| progress.warn(&escape::message(text));

    if let Some(path) = inventory.unreadable.as_ref().filter(|_| !settings.skip_acl) {
        warn(format!(
            "not everyone may read {path}, and keepfs needs READ for `exists` and watch events, \
             as ZooKeeper does from 3.8.4 and 3.9.2 on; if yours is older, set \
             zookeeper_open_exists = true"
        ));
    }
    if inventory.is_from_version_3_4 && settings.words == Settings::default().words {
        warn(String::from(
            "the data seems to be from ZooKeeper 3.4, which answers stat, cons, dump and other \
             four-letter words by default; list those that you use in zookeeper_words",
        ));
    }

    let acl = &inventory.largest_acl;
    if 2 * acl.amount > ACL_BYTES_MAX as u64 {
        warn(format!(
            "the ACL of {} has {} bytes; keepfs neither sets nor restores one above \
             {ACL_BYTES_MAX}",
            acl.subject, acl.amount
        ));
    }
    let listing = &inventory.largest_listing;
    if 2 * listing.amount > ZOOKEEPER_RESPONSE_BYTES_MAX as u64 {
        warn(format!(
            "the names of the children of {} take {}; keepfs lists at most {}",
            listing.subject,
            ByteSize(listing.amount),
            ByteSize(ZOOKEEPER_RESPONSE_BYTES_MAX as u64)
        ));
    }
    let owner = &inventory.most_ephemerals;
    if 2 * owner.amount > EPHEMERALS_MAX as u64 {
        warn(format!(
            "session {} has {} ephemeral znodes; keepfs creates none beyond {EPHEMERALS_MAX}",
            owner.subject, owner.amount
        ));
    }
    if 2 * inventory.sessions > ZOOKEEPER_SESSIONS_MAX {
        warn(format!(
            "there are {} sessions; keepfs opens none beyond {ZOOKEEPER_SESSIONS_MAX}",
            inventory.sessions
        ));
    }
}
