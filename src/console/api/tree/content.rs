//! Returns the content of a file, for display or as a download.

use super::view::{PathQuery, TreePath, View};
use crate::cluster::history::When;
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, error::ApiError};
use crate::edits::history::{Viewer, past_at};
use crate::tree::history::Focus;
use crate::tree::{Ino, Revision, Zxid};
use serde::{Deserialize, Serialize};

/// The most text that is shown or edited.
pub(super) const TEXT_BYTES_MAX: usize = 1 << 20;
const HEX_BYTES_MAX: usize = 4096;

/// A revision as an opaque string.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct RevisionTag(pub Revision);

impl From<RevisionTag> for String {
    fn from(RevisionTag(Revision { ino, mzxid }): RevisionTag) -> String {
        format!("{}-{mzxid}", ino.0)
    }
}

impl TryFrom<String> for RevisionTag {
    type Error = &'static str;

    fn try_from(text: String) -> Result<RevisionTag, &'static str> {
        let revision = text.split_once('-').and_then(|(ino, mzxid)| {
            Some(Revision { ino: Ino(ino.parse().ok()?), mzxid: mzxid.parse().ok()? })
        });
        revision.map(RevisionTag).ok_or("pass the revision that tree/content returned")
    }
}

#[derive(Serialize)]
struct Content<'a> {
    revision: Option<RevisionTag>,
    text: Option<&'a str>,
    hex: Option<String>,
    truncated: bool,
}

/// Returns the start of a file.
///
/// | Field | Meaning |
/// |---|---|
/// | `text` | The first MiB of the file, if that is UTF-8 without NUL |
/// | `hex` | Otherwise its first 4 KiB |
/// | `truncated` | Whether the file is longer |
/// | `revision` | The value to pass to an edit |
pub(super) fn content(call: &Call) -> Reply {
    let PathQuery { path } = call.query()?;
    let view = View::live(call, &path);
    let ino = view.open_file(&path)?;
    // The extra bytes complete a character that crosses the limit.
    let bytes = view.tree.read_unmarked(ino, 0, TEXT_BYTES_MAX + 4)?;
    let revision = view.tree.revision(ino).map(RevisionTag);
    drop(view);

    let text = leading_text(&bytes);
    let shown = text.map_or(bytes.len().min(HEX_BYTES_MAX), str::len);
    reply::json(&Content {
        revision,
        text,
        hex: text.is_none().then(|| hex::encode(&bytes[..shown])),
        truncated: shown < bytes.len(),
    })
}

/// Returns the whole characters in the first [`TEXT_BYTES_MAX`], or `None` if those are not text.
fn leading_text(bytes: &[u8]) -> Option<&str> {
    let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let end = Some(bytes.len().min(TEXT_BYTES_MAX)).filter(|end| *end <= valid.len())?;
    (0..=end).rev().find_map(|end| valid.get(..end)).filter(|text| !text.contains('\0'))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Download {
    path: TreePath,
    zxid: Option<Zxid>,
}

/// Returns a whole file as an attachment. With `zxid`, returns it as it was after that log entry.
pub(super) fn download(call: &Call) -> Reply {
    let Download { path, zxid } = call.query()?;
    let bytes = match zxid {
        Some(zxid) => read_past(call, &path, zxid)?,
        None => {
            let view = View::to_read(call, &path);
            view.tree.read_unmarked(view.open_file(&path)?, 0, usize::MAX)?
        }
    };
    reply::download(path.names().next_back().unwrap_or_default(), bytes.into())
}

/// Reads a past version. A file that the caller may not read is reported like a missing one, since
/// even its name may have become private.
fn read_past(call: &Call, path: &TreePath, zxid: Zxid) -> Result<Vec<u8>, ApiError> {
    let now = View::of(call);
    let missing = || ApiError::NotFound(format!("{path} has no readable version at zxid {zxid}"));
    if zxid > now.tree.zxid() {
        return Err(missing());
    }
    let past = past_at(&**call.cluster(), When::Zxid(zxid), &Focus::on_path(&path.0))?;
    let then = View { tree: Box::new(&past.tree), is_admin: now.is_admin };
    let may_read =
        |ino: &Ino| now.as_history_viewer(|it| it.may(Viewer::READ, *ino, &past, &now.tree));
    let ino = then.open_file(path).ok().filter(may_read).ok_or_else(missing)?;
    Ok(then.tree.read_unmarked(ino, 0, usize::MAX)?)
}
