//! Tests of grafts on a tree without a cluster.

use super::*;
use crate::tree::history::{Author, Erase};
use crate::tree::znodes::tests::fixture::{Fixture, create, create_as, delete, set};
use crate::tree::znodes::{AclList, Lifetime, Namespace, Operation, Permissions};
use crate::tree::{
    Attributes, Command, ConditionalBreak, Ino, NewNode, Refusal, Replace, Reply, Revision,
    SetAttributes, Tree, XattrMode,
};

const USER: Caller = Caller { uid: 7, gid: 7, groups: Vec::new() };

impl Fixture {
    fn plan(&self, source: &Tree, path: &str, caller: &Caller) -> Result<EditBatch, Refusal> {
        let (from, extra, session) = (path.as_bytes(), Extra::Remove, self.mount);
        let planner = Planner { source, from, to: from, caller, extra, floor: None, session };
        let plan = planner.plan(&mut self.tree.clone()).map_err(|error| error.refusal)?;
        Ok(EditBatch {
            caller: caller.clone(),
            source: source.zxid(),
            edits: plan.into_iter().map(|it| it.edit).collect(),
        })
    }

    fn commit(&mut self, batch: &EditBatch) -> Option<Refusal> {
        let reply = self.apply(self.mount, batch.to_command()).unwrap();
        RefusedEdit::from_reply(&reply).map(|refused| refused.refusal)
    }

    /// Grafts `path`, and asserts that a second graft has nothing to do.
    fn graft(&mut self, source: &Tree, path: &str, caller: &Caller) -> Result<(), Refusal> {
        assert_eq!(self.commit(&self.plan(source, path, caller)?), None);
        let again = self.plan(source, path, caller).unwrap().edits;
        assert_eq!(
            Vec::from_iter(again.iter().map(|it| it.path.escape_ascii().to_string())),
            [""; 0]
        );
        Ok(())
    }

    fn add(&mut self, path: &str, node: NewNode, mode: u32, uid: u32) {
        self.make(path, node, mode).unwrap();
        let set = SetAttributes { uid: Some(uid), ..SetAttributes::default() };
        self.apply(self.mount, Command::SetAttributes { ino: self.at(path).ino, set }).unwrap();
    }

    fn hard_link(&mut self, old: &str, new: &str) {
        let (parent, name) = new.rsplit_once('/').unwrap();
        let (ino, parent, name) = (self.at(old).ino, self.at(parent).ino, name.as_bytes().into());
        self.apply(self.mount, Command::Link { ino, parent, name }).unwrap();
    }

    fn configure(&mut self, path: &str, name: &str, value: &str) {
        let (name, value) =
            (format!("user.keepfs.{name}").into_bytes().into(), value.as_bytes().into());
        let command =
            Command::SetXattr { ino: self.at(path).ino, name, value, how: XattrMode::Set };
        self.apply(self.mount, command).unwrap();
    }

    fn at(&self, path: &str) -> Attributes {
        self.tree.attributes(self.ino(path).expect(path)).unwrap()
    }
}

#[test]
fn znodes_come_back_with_acls_and_lifetimes_but_not_with_lower_counters() {
    let (mut old, long) = (Fixture::new(), format!("/a/{}", "x".repeat(300)));
    let acl = AclList::world(Permissions::READ | Permissions::ADMIN);
    old.run([create("/a"), set("/a", "1"), set("/a", "2"), create(&long)]).unwrap();
    old.run([create_as("/a/e", Lifetime::Ephemeral, false), create("/a/null")]).unwrap();
    old.run([create_as("/box", Lifetime::Container, false), create("/box/c")]).unwrap();
    old.run([Operation::SetAcl { path: long.clone(), acl: acl.clone(), version: 0 }]).unwrap();
    let extracted = old.tree.extract(b"/zk").unwrap();
    assert_eq!(extracted.check(), Ok(()));
    for source in [&old.tree, &extracted] {
        let mut new = Fixture::new();
        new.graft(source, "/zk", &Caller::ROOT).unwrap();
        assert_eq!((new.get("/a").data().unwrap(), new.get("/a/null").data()), (b"2".into(), None));
        assert_eq!(*new.get(&long).acl(), acl);
        assert!(new.tree.znodes().get(Namespace::Main, "/a/e").is_none());
        assert!(new.get("/a").stat().version > 2 && new.get("/a").stat().cversion > 3);
        new.run([set("/a", "3"), set("/a/null", "x"), create("/a/null/child")]).unwrap();
        let version = new.get("/a").stat().version;
        new.graft(source, "/zk", &Caller::ROOT).unwrap();
        assert_eq!((new.get("/a").stat().version, new.get("/a/null").data()), (version + 1, None));
        new.run([delete("/box/c")]).unwrap();
        assert_eq!(new.tree.znodes().due_for_sweep(0).count(), 1);
    }
}

#[test]
fn a_user_gains_no_rights() {
    let mut it = Fixture::new();
    it.add("/tmp", NewNode::Directory, 0o1777, 0);
    it.add("/etc", NewNode::Directory, 0o755, 0);
    it.add("/tmp/device", NewNode::CharDevice { rdev: 1 }, 0o666, USER.uid);
    let files = [("/tmp/secret", 0o600), ("/tmp/su", 0o6755), ("/etc/a", 0o666), ("/etc/b", 0o644)];
    files.iter().for_each(|(path, mode)| it.add(path, NewNode::File, *mode, 0));
    it.add("/etc/mode", NewNode::File, 0o4777, 0);
    let before = it.tree.clone();
    for path in ["/tmp/device", "/tmp/secret", "/tmp/su", "/etc/a"] {
        it.remove(path).unwrap();
    }
    it.write("/etc/b", "new").unwrap();
    it.chmod("/etc/mode", 0o666).unwrap();
    it.add("/tmp/theirs", NewNode::File, 0o666, 8);
    for path in ["/tmp/device", "/tmp/secret", "/tmp/theirs", "/etc/a", "/etc/b", "/etc/mode"] {
        assert_eq!(it.graft(&before, path, &USER), Err(Refusal::NotPermitted), "{path}");
        it.graft(&before, path, &Caller::ROOT).unwrap();
    }

    let planned = it.plan(&before, "/tmp/su", &USER).unwrap();
    it.chmod("/tmp", 0o755).unwrap();
    assert_eq!(it.commit(&planned), Some(Refusal::NotPermitted));
    it.chmod("/tmp", 0o1777).unwrap();
    it.graft(&before, "/tmp/su", &USER).unwrap();
    assert_eq!((it.at("/tmp/su").uid, it.at("/tmp/su").mode), (USER.uid, 0o755));
}

#[test]
fn hard_links_come_back_and_foreign_ones_are_not_written_through() {
    let mut it = Fixture::new();
    it.add("/d", NewNode::Directory, 0o755, 0);
    ["/outside", "/d/own"].iter().for_each(|path| it.add(path, NewNode::File, 0o644, 0));
    it.write("/d/own", "text").unwrap();
    it.hard_link("/outside", "/d/link");
    let before = it.tree.clone();
    it.remove("/d/own").unwrap();
    let planned = it.plan(&before, "/d", &Caller::ROOT).unwrap();
    it.rename("/d/link", "/d/own").unwrap();
    assert_eq!(it.commit(&planned), Some(Refusal::AlreadyExists));
    it.graft(&before, "/d", &Caller::ROOT).unwrap();
    assert_eq!((it.at("/outside").size, it.at("/d/own").size), (0, 4));
    assert_eq!(it.at("/outside").ino, it.at("/d/link").ino);
}

#[test]
fn a_part_of_a_saved_subtree_joins_the_names_that_have_not_changed() {
    let mut it = Fixture::new();
    ["/c", "/c/in"].iter().for_each(|path| it.add(path, NewNode::Directory, 0o755, 0));
    it.add("/c/in/a", NewNode::File, 0o644, 0);
    ["/c/in/z", "/c/out"].iter().for_each(|name| it.hard_link("/c/in/a", name));
    let saved = it.tree.extract(b"/c").unwrap();

    it.remove("/c/in/a").unwrap();
    it.graft(&saved, "/c/in", &Caller::ROOT).unwrap();
    assert_eq!(["/c/in/a", "/c/in/z"].map(|path| it.at(path).ino), [it.at("/c/out").ino; 2]);
}

#[test]
fn what_belongs_to_a_session_is_neither_copied_nor_removed() {
    let mut it = Fixture::new();
    for role in ["queue", "ephemeral", "lock"] {
        it.add(&format!("/{role}s"), NewNode::Directory, 0o755, 0);
        it.configure(&format!("/{role}s"), "role", role);
    }
    it.add("/queues/job", NewNode::File, 0o644, 0);
    let mark = it.tree.without_sessions().change_mark();
    it.add("/ephemerals/web", NewNode::File, 0o644, 0);
    it.enqueue("/locks/holder").unwrap();
    assert_eq!(it.tree.without_sessions().change_mark(), mark);
    it.rename("/queues/job", "/claimed").unwrap();
    assert_eq!(it.plan(&it.tree, "/", &Caller::ROOT).unwrap().edits.len(), 0);

    let mut new = Fixture::new();
    new.graft(&it.tree, "/", &Caller::ROOT).unwrap();
    assert_eq!(["/queues", "/ephemerals", "/locks"].map(|path| new.at(path).size), [1, 0, 0]);
    new.enqueue("/locks/next").unwrap();
    assert_eq!(new.tree.ticket(new.at("/locks/next").ino).unwrap().sequence, 2);
}

#[test]
fn a_strategy_that_an_observer_wrote_stays_unreviewed() {
    let mut old = Fixture::new();
    old.add("/backup/node/web", NewNode::Directory, 0o755, 0);
    for name in ["strategy", "status", ".unreviewed"] {
        old.add(&format!("/backup/node/web/{name}"), NewNode::File, 0o644, 0);
    }
    for path in ["/", "/backup/node/web/strategy"] {
        let mut new = Fixture::new();
        new.graft(&old.tree, path, &Caller::ROOT).unwrap();
        assert!(new.tree.unreviewed(new.at("/backup/node/web").ino).is_some());
        assert!(new.ino("/backup/node/web/status").is_err());
    }
}

/// U4: the file holds one command per line: `graft` with every operation, `by`, `erase`, `replace`
/// and `break`.
#[test]
fn extension_commands_keep_their_encoding() {
    use super::command::Edit;
    use super::command::Operation::{EnableZnodes, Fence, Finish, Link, Remove};
    let mut it = Fixture::new();
    it.run([create("/a"), set("/a", "1"), set("/a", "data")]).unwrap();
    it.add("/gate", NewNode::Directory, 0o750, 5);
    it.configure("/gate", "role", "lock");
    let mut batch = Fixture::new().plan(&it.tree, "/", &Caller::ROOT).unwrap();
    batch.caller = Caller { uid: 1, gid: 2, groups: vec![3] };
    let finish = Finish { mtime: None, lifetime: Some(Lifetime::Container) };
    let others =
        [Link(b"/f".to_vec()), Remove, finish, Fence(Some(b"/l"[..].into())), EnableZnodes];
    batch.edits.extend(others.map(|operation| Edit { path: b"/p".into(), operation }));
    let link = Command::Link { ino: Ino(9), parent: Ino::ROOT, name: b"n"[..].into() };
    let authored = it.tree.with_author(link, Author { uid: 7, pid: 8 });
    assert!(matches!(authored, Command::Authored(_)) && !authored.bypasses_own_kernel());

    let encode = |command| bincode::encode_to_vec(command, bincode::config::standard()).unwrap();
    let seen = Revision { ino: Ino(9), mzxid: 10 };
    let replace = Replace { path: b"/f".into(), seen, data: b"x"[..].into() }.to_command();
    let unlock = ConditionalBreak { ino: Ino(9), token: 10 }.to_command();
    let commands = [
        batch.to_command(),
        authored,
        Erase { path: b"/secret".into() }.to_command(),
        replace,
        unlock,
    ];
    let text = commands.map(|command| hex::encode(encode(command)) + "\n").concat();
    assert_eq!(text, include_str!("../../../tests/golden/level3/extensions.txt"));
}

#[test]
fn a_guard_refuses_the_whole_batch_if_its_path_has_changed_since_the_plan() {
    type Race = fn(&mut Fixture) -> Result<Reply, Refusal>;
    let races: [(Race, Option<Refusal>); 6] = [
        (|it| it.make("/d/unrelated", NewNode::File, 0o644), None),
        (|it| it.write("/d/written", "racing"), Some(Refusal::Stale)),
        (|it| it.chmod("/d/written", 0o600), Some(Refusal::Stale)),
        (|it| it.remove("/d/written"), Some(Refusal::Stale)),
        (|it| it.make("/d/removed", NewNode::File, 0o644), Some(Refusal::Stale)),
        (|it| it.write("/d/created", "racing"), Some(Refusal::Stale)),
    ];
    for (index, (race, refusal)) in races.into_iter().enumerate() {
        let mut it = Fixture::new();
        it.tree.level = 4;
        it.make("/d", NewNode::Directory, 0o755).unwrap();
        it.make("/d/written", NewNode::File, 0o644).unwrap();
        it.make("/d/removed", NewNode::File, 0o644).unwrap();
        let source = &it.tree.clone();
        it.write("/d/written", "wrong").unwrap();
        it.remove("/d/removed").unwrap();
        it.make("/d/created", NewNode::File, 0o644).unwrap();

        let (from, caller, extra) = (&b"/d"[..], &Caller::ROOT, Extra::Remove);
        let session = it.mount;
        let planner = Planner { source, from, to: from, caller, extra, floor: None, session };
        let plan = Planner::plan_with_guards(&[planner], &it.tree).unwrap().remove(0);
        let guards = plan.iter().map(|it| Edit::expect(&it.edit.path, it.guard.unwrap()));
        let edits = guards.chain(plan.iter().map(|it| it.edit.clone())).collect();

        race(&mut it).unwrap();
        let batch = EditBatch { caller: Caller::ROOT, source: 1, edits };
        assert_eq!(it.commit(&batch), refusal, "{index}");
        assert_eq!(it.ino("/d/created").is_ok(), refusal.is_some(), "{index}");

        it.tree.level = 3;
        assert_eq!(it.apply(it.mount, batch.to_command()), Err(Refusal::Invalid));
    }
}
