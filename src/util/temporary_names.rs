//! The names that editors and other tools give their temporary files.

/// Returns whether an editor names its backup, swap or lock file so.
pub(crate) fn is_of_editor(name: &[u8]) -> bool {
    matches!(
        name,
        [_, .., b'~']
            | [b'#', _, .., b'#']
            | [b'.', b'#', _, ..]
            | [b'.', _, .., b'.', b's', b'w', b'a'..=b'z']
            | [b'.', _, .., b'.', b's', b'w', b'p', b'x']
    )
}

/// Returns whether vim creates this file to find out if it can save by a rename.
pub(crate) fn is_probe_of_vim(name: &[u8]) -> bool {
    name == b"4913"
}

/// Returns whether `patch` names its output so, until it renames it.
pub(crate) fn is_of_patch(name: &[u8]) -> bool {
    matches!(name, [_, .., b'.', b'o', _, _, _, _, _, _])
}

/// Returns whether a tool's template for `mkstemp` can yield the name. A user's file may have such
/// a name too, so it takes further evidence.
pub(crate) fn may_be_random(name: &[u8]) -> bool {
    let has_random_end = |start: &[u8], length: usize| {
        name.strip_prefix(start).is_some_and(|rest| rest.len() == length)
    };

    has_random_end(b"sed", 6)
        || is_of_patch(name)
        || has_random_end(b"XX", 6)
        || name.starts_with(b"tmp")
        || name.starts_with(b".") && name.len() > 8
        || matches!(name, [_, .., b'.', _, _, _, _, _, _])
}
