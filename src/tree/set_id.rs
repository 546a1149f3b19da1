//! The set-user-id and set-group-id bits, and when a file loses them.

const SET_UID: u32 = 0o4000;
pub(super) const SET_GID: u32 = 0o2000;
/// Both bits.
pub const SET_ID: u32 = SET_UID | SET_GID;
const GROUP_EXEC: u32 = 0o0010;

/// The bits of `mode` that go with a write or a new owner. Without group-execute, set-group-id
/// means something else, and stays for who `is_in_group`; that is asked only then.
pub fn set_id_lost(mode: u32, is_in_group: impl FnOnce() -> bool) -> u32 {
    let stays = mode & (SET_GID | GROUP_EXEC) == SET_GID && is_in_group();
    mode & if stays { SET_UID } else { SET_ID }
}
