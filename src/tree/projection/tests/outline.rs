//! What a process gets that asks for less than a subtree.

use super::*;

const CLIENT: &str = "mount-0000000000000abc";

/// Returns a replay in which host 0 is a process that has made this request.
fn connect(it: &mut Fixture, request: &str) -> Replay {
    let mut replay = Replay::new(it.tree.clone());
    let viewer = it.tree.viewer(2, CERTIFICATE, wanted(request, CLIENT)).unwrap();
    replay.viewers.add(0, viewer, &it.tree);
    replay.deliver();
    it.log.clear();
    replay
}

/// Applies the fixture's new entries, and returns the changes that the process sees of the last.
fn follow(replay: &mut Replay, it: &mut Fixture) -> Vec<Change> {
    std::mem::take(&mut it.log).iter().for_each(|entry| _ = replay.follow(entry));
    replay.deliver().swap_remove(0)
}

#[test]
fn a_listing_has_the_attributes_of_its_entries_and_nothing_in_them() {
    let mut it = fixture();
    for path in ["/a/f", "/a/a/deep"] {
        it.make(path, NewNode::File, 0o640).unwrap();
        it.write(path, "text").unwrap();
    }
    let (ino, parent) = (it.ino("/a/f").unwrap(), it.ino("/b").unwrap());
    it.apply(it.mount, Command::Link { ino, parent, name: b"link"[..].into() }).unwrap();

    let host = connect(&mut it, &Detail::Listing.request("/a")).hosts.swap_remove(0);

    let file = host.attributes(ino).unwrap();
    assert_eq!((file.mode, file.size, file.links, file.stored), (0o640, 4, 2, 0));
    assert_eq!(host.outlined_entries(it.ino("/a/a").unwrap()), Some(1));
    assert_eq!([host.at_path(b"/a/a/deep"), host.at_path(b"/b")], [None, None]);
}

/// P8
#[test]
fn an_outline_shows_nothing_outside_the_scope() {
    let mut it = fixture();
    it.make("/a/link", NewNode::Symlink { target: b"../s"[..].into() }, 0o777).unwrap();
    it.make("/link", NewNode::Symlink { target: b"a/b"[..].into() }, 0o777).unwrap();
    let subtrees = Arc::new(Subtrees::new(["/a", "/b/b"]));

    let needed = |request: &str| {
        let viewer = Viewer { subtrees: subtrees.clone(), ..viewer(0) };
        let viewer = viewer.narrowed_to(wanted(request, CLIENT).unwrap());
        let viewer = it.tree.widened(&viewer).unwrap_or(viewer);
        Vec::from_iter(viewer.subtrees.paths()).join(" ").replace("/\0", ":")
    };
    assert_eq!(["/b//", "/b/", "/s///", "/link"].map(needed), ["/b/b:e", "/b/b:n", "", ""]);
    assert_eq!(needed("/a/link/f"), "/a:e /a/link:e");
}

#[test]
fn a_process_follows_a_link_that_is_replaced() {
    let mut it = fixture();
    it.make("/b/a/f", NewNode::File, 0o644).unwrap();
    it.make("/a/link", NewNode::Symlink { target: b"../b/a"[..].into() }, 0o777).unwrap();
    let mut replay = connect(&mut it, "/a/link/f");
    let has = |replay: &Replay, path: &str| replay.hosts[0].at_path(path.as_bytes()).is_some();
    assert_eq!(["/a/link", "/b/a/f", "/b/b"].map(|path| has(&replay, path)), [true, true, false]);

    it.remove("/a/link").unwrap();
    it.make("/a/link", NewNode::Directory, 0o755).unwrap();
    it.make("/a/link/f", NewNode::File, 0o644).unwrap();
    follow(&mut replay, &mut it);

    assert_eq!(["/a/link/f", "/b"].map(|path| has(&replay, path)), [true, false]);
}

/// C1
#[test]
fn a_process_learns_that_its_own_change_elsewhere_must_become_visible() {
    let mut it = fixture();
    it.make("/b/f", NewNode::File, 0o666).unwrap();
    let sessions =
        [CLIENT.to_owned(), format!("{CLIENT}.2")].map(|name| open_session(&mut it, name));
    let mut replay = connect(&mut it, &Detail::Entry.request("/a"));

    let waits = sessions.map(|session| {
        it.mount = session;
        it.write("/b/f", "text").unwrap();
        follow(&mut replay, &mut it).iter().any(Change::shows)
    });
    assert_eq!(waits, [true, false]);
}
