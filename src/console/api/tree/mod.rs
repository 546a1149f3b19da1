//! The API of the Tree page.
//!
//! Reads use a frozen copy of the tree. A path reaches an inode only through [`view::View`], which
//! applies the rule for viewers. An edit or undo has a preview, which the user confirms.
//!
//! Every route takes `path`. It starts at the tree's root with `/`, has at most 16 KiB, and
//! contains no `..`. Symbolic links are not followed. `limit` is 100 by default and at most 1,000.
//! A zxid is a string of decimal digits.
//!
//! # Entries
//!
//! Fields:
//!
//! - `path`: The full path
//! - `kind`: `file`, `directory`, `symlink`, `fifo`, `socket`, `device`, or `stream` for backup
//!   data
//! - `mode`, `uid`, `gid`: The mode in octal, the owner and the group
//! - `size`: Bytes, or the number of a directory's entries
//! - `mtime`: The modification time; null outside the years 0 to 9999
//! - `role`: A directory's role, or null
//! - `ephemeral`: Whether it ends with a session, or is claimed by one
//! - `ticket`: Whether it is a place in the queue of a lock or barrier
//! - `readable`: Whether the caller may read it
//! - `target`: The target of a symbolic link
//!
//! # `GET /api/v1/tree/list`
//!
//! Returns one page of a directory, sorted by the bytes of the names. Paging misses and repeats no
//! entry that exists throughout.
//!
//! | Parameter | Meaning |
//! |---|---|
//! | `filter` | Only names that contain this text, ignoring case. At most 255 bytes. |
//! | `from`, `limit` | The name at which the page starts, and its length |
//!
//! | Field | Meaning |
//! |---|---|
//! | `entries` | The entries |
//! | `total`, `offset` | The number of matching names, and how many come before the page |
//! | `previous`, `next` | The `from` of the neighboring pages, or null |
//!
//! # `GET /api/v1/tree/stat`
//!
//! Returns an entry with more fields. `revision` and `details` are null unless the caller
//! may read it.
//!
//! Fields:
//!
//! - `inode`, `links`, `ctime`: As in `stat`
//! - `revision`: An opaque string that changes when the file is written or replaced
//! - `read_only`: Why the console would not edit it even if it were text, or null
//! - `details.czxid`, `.mzxid`, `.version`: Its creation, its last write and the number of writes
//! - `details.locked`: Whether someone holds a lock on it
//! - `details.owner_host`: The host of the session with which it ends
//! - `details.xattrs`: `name` and `value` of each xattr, including roles, options and fences
//! - `details.znode`: For a znode: the fields of ZooKeeper's Stat, `container` and `ttl_seconds`
//! - `details.znode.data_path`: The file that holds the data of a znode that is a directory
//! - `details.znode.acl`: `scheme`, `id` and `permissions` of each entry. Password hashes are
//!   omitted.
//!
//! # `GET /api/v1/tree/content`
//!
//! | Field | Meaning |
//! |---|---|
//! | `text` | The first MiB of the file, if that is UTF-8 without NUL |
//! | `hex` | Otherwise its first 4 KiB |
//! | `truncated` | Whether the file is longer |
//! | `revision` | The value to pass to an edit |
//!
//! # `GET /api/v1/tree/download`
//!
//! Returns a whole file as an attachment. With `zxid`, returns it as it was after that log entry.
//!
//! # `GET /api/v1/tree/search`
//!
//! Searches below a directory, level by level, for at most 5 seconds.
//!
//! | Parameter | Meaning |
//! |---|---|
//! | `text` | The text to find in names, ignoring case. At most 255 bytes. |
//! | `content` | `true` also searches text files of up to 1 MiB. |
//! | `limit` | The most matches |
//!
//! Fields:
//!
//! - `matches`: Entries. `line` has the first matching line's `number`, and 200 characters of its
//!   `text`.
//! - `stopped`: `limit` or `time` if the search is incomplete, or null
//!
//! # `GET /api/v1/tree/history`
//!
//! Lists the changes of a path, newest first. The path need not exist. An observer reads the
//! history from a replica, so it must be able to reach one.
//!
//! A page ends at `limit` changes, 1 MiB of diffs or 3 seconds of searching, but never within a log
//! entry. It can therefore be longer than `limit`, or be empty and still have a `next`.
//!
//! | Parameter | Meaning |
//! |---|---|
//! | `recursive` | `true` includes everything below the path, and omits the diffs. |
//! | `since`, `until` | Only changes after the first zxid, and up to the second |
//!
//! Fields:
//!
//! - `changes[].zxid`, `.time`, `.operation`, `.path`, `.from`: As in `keepfs history`
//! - `changes[].host`, `.uid`, `.login`: The author. `login` is that of a ZooKeeper client or of
//!   the console's user.
//! - `changes[].command`, `.command_id`: The command's name, and an id that its changes share; or
//!   null
//! - `changes[].transient`: Whether undo ignores the file
//! - `changes[].diff`: A unified diff, for text files of up to 1 MiB
//! - `next`: The `until` of the next page, or null
//! - `oldest`: The time at which the history starts, if older changes are no longer kept
//! - `zxid`: The `since` with which to ask for newer changes
//! - `last_erasure`: When this changes, discard the pages that you have kept.
//!
//! # `POST /api/v1/tree/edit`
//!
//! Takes `{"path", "revision", "text"}`, replaces the file's content, and returns its `size`. The
//! comparison and the write are one log entry. The file keeps its inode, owner and mode. Like any
//! write, an edit ignores advisory locks.
//!
//! Errors:
//!
//! - 409: The file was written, replaced, moved or removed since `revision`.
//! - 400: The file is a backup strategy, and the text is invalid. The message names the line.
//! - 403: The file is ephemeral, a ticket, fenced, maintained by keepfs, binary or over 1 MiB; or
//!   the tree refuses the write.
//! - 413: The text exceeds 1 MiB or `max_file_size`.
//!
//! # `POST /api/v1/tree/edit/preview`
//!
//! Makes the checks of an edit and returns its `diff`. It changes nothing.
//!
//! # `POST /api/v1/tree/undo/preview`
//!
//! Takes `{"path", "to"}`, and reports what `keepfs undo` would do. Without the zxid `to`, that is
//! to revert the last command at or below the path.
//!
//! Fields:
//!
//! - `created`, `updated`, `removed`: The numbers of paths
//! - `steps`, `truncated`: `action` and `path` of the first 1,000, and whether there are more
//! - `to`: The zxid whose state returns
//! - `reverted`, `previous`: The command, and the latest other one: `command`, `host`, `uid`,
//!   `login`, `time`, and the zxid `before` it; or null
//! - `outside`: The command's changes elsewhere: `state` is `changed`, with `paths` and
//!   `directory`, or `unknown`; or null
//! - `left`: The paths that are left alone, each with its reason, as text
//! - `diff`: For a text file, the change of its content
//! - `seen`: The value to pass to the undo
//!
//! # `POST /api/v1/tree/undo`
//!
//! Takes the body of the preview plus `seen`, and runs the undo. It returns the same fields,
//! without `diff` and `seen`. If anything at or below the path has changed since the preview, it
//! changes nothing and answers 409.
//!
//! Unlike an edit, an undo is not atomic. If it must leave a path alone, as after a write that
//! arrives while it runs, it reverts the others and answers 409.

mod content;
mod edit;
mod entry;
mod history;
mod list;
mod names;
mod pattern;
mod search;
mod stat;
mod undo;
mod view;

use crate::console::route::Route;

pub(super) const ROUTES: &[Route] = &[
    Route::read("tree/list", list::list),
    Route::read("tree/stat", stat::stat),
    Route::read("tree/content", content::content),
    Route::download("tree/download", content::download),
    Route::slow("tree/search", search::search),
    Route::slow("tree/history", history::history),
    Route::change("tree/edit/preview", edit::preview),
    Route::change("tree/edit", edit::edit),
    Route::change("tree/undo/preview", undo::preview),
    Route::change("tree/undo", undo::undo),
    Route::change("tree/create", names::create),
    Route::change("tree/rename", names::rename),
    Route::change("tree/remove", names::remove),
];
