//! A tree with a gateway, a mount and ZooKeeper clients.

use crate::tree::znodes::*;
use crate::tree::*;

pub const PASSWORD: PasswordHash = [7; 32];

pub struct Fixture {
    pub tree: Tree,
    pub gateway: SessionId,
    pub mount: SessionId,
    pub client: Attachment,
    /// Every applied entry, encoded.
    pub log: Vec<Vec<u8>>,
    /// Whether each entry is followed by a check that visits the whole tree.
    pub checks_invariants: bool,
}

impl Fixture {
    pub fn new() -> Fixture {
        let (gateway, mount) = (SessionId(1), SessionId(2));
        let client = Attachment { session: SessionId::NONE, epoch: 0 };
        let tree = Tree { level: ZNODE_LEVEL, ..Tree::new() };
        let mut fixture =
            Fixture { tree, gateway, mount, client, log: Vec::new(), checks_invariants: true };
        for name in ["zookeeper", ""] {
            let (host, client, replica) = (b"a"[..].into(), name.as_bytes().into(), ReplicaId(1));
            let open =
                Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 1, seen: 0 };
            fixture.apply(SessionId::NONE, open).unwrap();
        }
        assert_eq!(fixture.propose(&ZnodeCommand::Enable), ZnodeReply::Done);
        fixture.client = fixture.connect();
        fixture
    }

    /// Applies a command one second after the last, and checks the tree's invariants.
    pub fn apply(&mut self, session: SessionId, command: Command) -> Result<Reply, Refusal> {
        let zxid = self.tree.zxid() + 1;
        let proposal = Proposal { session, sequence: zxid, acknowledged: zxid, command };
        let stamp = zxid * 1_000_000_000;
        self.log.push(entry::encode(stamp, &proposal));
        let reply = self.tree.apply(zxid, stamp, &proposal).reply;
        if self.checks_invariants {
            assert_eq!(self.tree.check(), Ok(()), "after {proposal:?}");
        }
        reply
    }

    /// Moves the tree to level 4, which records absences and ends large sessions in steps.
    pub fn at_level_4(mut self) -> Fixture {
        self.tree.level = 4;
        self
    }

    pub fn propose(&mut self, command: &ZnodeCommand) -> ZnodeReply {
        ZnodeReply::from_reply(&self.apply(self.gateway, command.to_command()).unwrap()).unwrap()
    }

    pub fn connect(&mut self) -> Attachment {
        let address = "10.0.0.1:4000".into();
        match self.propose(&ZnodeCommand::OpenSession {
            password: PASSWORD,
            timeout_ms: 4000,
            address,
        }) {
            ZnodeReply::Attached(attachment) => attachment,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the current client's next request.
    pub fn request(&mut self, request: Request) -> ZnodeReply {
        let sequence = self.tree.znodes().session(self.client.session).unwrap().next_sequence;
        self.propose(&ZnodeCommand::Request { from: self.client, sequence, request })
    }

    pub fn run(&mut self, operations: impl Into<Vec<Operation>>) -> Result<(), ZnodeError> {
        match self.request(update(Namespace::Main, operations)) {
            ZnodeReply::Updated { .. } => Ok(()),
            ZnodeReply::Aborted { error, .. } => Err(error),
            other => panic!("{other:?}"),
        }
    }

    pub fn get(&self, path: &str) -> ZnodeView<'_> {
        self.tree.znodes().get(Namespace::Main, path).unwrap_or_else(|| panic!("no znode {path}"))
    }

    /// Returns the last entry's watch events.
    pub fn events(&self) -> Vec<(ZnodeChange, &'static str)> {
        let events = self.tree.znodes().events_after(self.tree.zxid() - 1).unwrap();
        let changes = events.filter_map(|event| match &event.kind {
            EventKind::Changed { change, path, .. } => {
                Some((*change, &*PathBuffer::default().spell(path).to_owned().leak()))
            }
            _ => None,
        });
        changes.collect()
    }

    pub fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.tree.write_snapshot(&mut bytes).unwrap();
        bytes
    }
}

/// The mount's commands. Their paths start at the tree's root.
impl Fixture {
    pub fn ino(&self, path: &str) -> Result<Ino, Refusal> {
        self.tree.at_path(path.as_bytes()).ok_or(Refusal::NotFound)
    }

    fn place(&self, path: &str) -> Result<(Ino, Name), Refusal> {
        let (parent, name) = path.rsplit_once('/').unwrap();
        Ok((self.ino(parent)?, name.as_bytes().into()))
    }

    pub fn creation(&self, path: &str, node: NewNode, mode: u32) -> Result<Create, Refusal> {
        let (parent, name) = self.place(path)?;
        Ok(Create { parent, name, node, mode, uid: 0, gid: 0, ticket: None, wait: true })
    }

    pub fn make(&mut self, path: &str, node: NewNode, mode: u32) -> Result<Reply, Refusal> {
        self.apply(self.mount, Command::Create(self.creation(path, node, mode)?))
    }

    pub fn enqueue(&mut self, path: &str) -> Result<Reply, Refusal> {
        let create = Box::new(self.creation(path, NewNode::File, 0o600)?);
        let (directory, name) = self.place(path)?;
        let ticket = TicketInfo { pid: 1, uid: 0, command: Box::default() };
        self.apply(self.mount, Command::JoinQueue { directory, name, ticket, create, wait: true })
    }

    pub fn write(&mut self, path: &str, data: &str) -> Result<Reply, Refusal> {
        let (ino, place, data) =
            (self.ino(path)?, WritePosition::Replace(0), data.as_bytes().into());
        self.apply(self.mount, Command::Write(Write { ino, place, data, clear_set_id: false }))
    }

    pub fn chmod(&mut self, path: &str, mode: u32) -> Result<Reply, Refusal> {
        let set = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        self.apply(self.mount, Command::SetAttributes { ino: self.ino(path)?, set })
    }

    pub fn remove(&mut self, path: &str) -> Result<Reply, Refusal> {
        let (parent, name) = self.place(path)?;
        let command = match self.tree.parent(self.ino(path)?) {
            Some(_) => Command::RemoveDirectory { parent, name },
            None => Command::Unlink { parent, name },
        };
        self.apply(self.mount, command)
    }

    pub fn rename(&mut self, old: &str, new: &str) -> Result<Reply, Refusal> {
        let ((from, name), (to, new_name)) = (self.place(old)?, self.place(new)?);
        self.apply(
            self.mount,
            Command::Rename { from, name, to, new_name, how: RenameMode::Replace },
        )
    }

    pub fn set_role(&mut self, path: &str, role: &str) -> Result<Reply, Refusal> {
        let promote = ZnodeCommand::Promote { ino: self.ino(path)?, role: role.as_bytes().into() };
        self.apply(self.mount, promote.to_command())
    }
}

pub fn update(namespace: Namespace, operations: impl Into<Vec<Operation>>) -> Request {
    Request::Update {
        namespace,
        credentials: Credentials::default(),
        operations: operations.into(),
    }
}

pub fn create_as(path: &str, lifetime: Lifetime, sequential: bool) -> Operation {
    let (acl, mode) = (AclList::world(Permissions::ALL), CreateMode { lifetime, sequential });
    Operation::Create { path: path.into(), data: None, acl, mode }
}

pub fn create(path: &str) -> Operation {
    create_as(path, Lifetime::Persistent, false)
}

pub fn set(path: &str, data: &str) -> Operation {
    Operation::SetData { path: path.into(), data: Some(data.into()), version: ANY_VERSION }
}

pub fn delete(path: &str) -> Operation {
    Operation::Delete { path: path.into(), version: ANY_VERSION }
}
