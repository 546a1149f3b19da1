//! Reads a backup node's name as a shell completes it: with its directory, and a final slash.

use crate::admin::find_mount;
use crate::cli::at;
use crate::error::Error;
use serde::Serialize;
use std::convert::Infallible;
use std::ops::Deref;
use std::path::{Path, PathBuf};

const NODES: &str = "backup/node/";

/// An argument that starts with a node. It reads as its text without the directory.
#[derive(Clone, Serialize)]
#[serde(transparent)]
pub(super) struct NodeArg {
    text: String,
    /// The directory of all nodes, if the argument is a path.
    #[serde(skip)]
    directory: Option<PathBuf>,
}

/// Parses an argument that is a node.
pub(super) fn node(text: &str) -> Result<NodeArg, Infallible> {
    target(text.strip_suffix('/').unwrap_or(text))
}

/// Parses `NODE[@SNAPSHOT][:PATH]`. A slash after NODE stays, because it marks the name's end.
pub(super) fn target(text: &str) -> Result<NodeArg, Infallible> {
    let resolved = resolve(text);
    let text = resolved.as_deref().unwrap_or(text);

    Ok(match text.split_once(NODES) {
        // After a colon, it is a part of PATH.
        Some((root, rest)) if !root.contains(':') && !rest.is_empty() => {
            NodeArg { text: rest.to_owned(), directory: Some(format!("{root}{NODES}").into()) }
        }
        _ => NodeArg { text: text.strip_prefix("./").unwrap_or(text).to_owned(), directory: None },
    })
}

/// Spells out a relative path or a link, if it leads to a node. A single word is always a name.
fn resolve(text: &str) -> Option<String> {
    let (path, _) = text.split_once(['@', ':']).unwrap_or((text, ""));
    let (path, rest) = text.split_at(path.trim_end_matches('/').len());
    if at::is_name(Path::new(path)) {
        return None;
    }

    let node = find_mount::resolve_with_timeout(Path::new(path)).ok()?;
    let is_node = node.parent()?.ends_with(NODES) && find_mount::containing(&node).is_some();
    is_node.then_some(format!("{}{rest}", node.to_str()?))
}

impl NodeArg {
    /// Returns the mount that has the node, or `None` for a name or a path from the tree's root.
    ///
    /// # Errors
    /// Fails for any other path, such as one into a data directory or an unmounted tree.
    pub fn mount(&self) -> Result<Option<PathBuf>, Error> {
        let Some(directory) = &self.directory else { return Ok(None) };
        let is_tree_path = directory.strip_prefix("/").unwrap_or(directory) == Path::new(NODES);

        match find_mount::containing(&find_mount::resolve_with_timeout(directory)?) {
            None if !is_tree_path => Err(find_mount::outside(directory)),
            mount => Ok(mount),
        }
    }
}

impl Deref for NodeArg {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}
