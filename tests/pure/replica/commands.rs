//! Interprets the commands of replica scripts.

use super::world::{EPOCH, Packet, SECOND, World};
use keepfs::replica::{ClientId, Input};
use keepfs::tree::{
    Command, Create, Ino, LEVEL, Lock, LockMode, NewNode, ReplicaId, SessionId, TicketInfo, Write,
    WritePosition,
};
use std::fmt::Write as _;

/// Runs one line of a script. Numbers are replica ids unless stated otherwise.
pub fn run(world: &mut World, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |index: usize| words[index].parse::<u64>().expect(line);
    match words[0] {
        // cluster COUNT [sessions]: starts the initial members.
        "cluster" => {
            for id in 1..=number(1) {
                world.add(id, Some(number(1)), words.contains(&"sessions"));
            }
        }
        // new ID: starts a replica with an empty disk and no cluster.
        "new" => world.add(number(1), None, false),
        "trace" => world.trace = words[1] == "on",
        // run HEARTBEATS: ticks all replicas and delivers every message.
        "run" => {
            for _ in 0..number(1) {
                world.tick(&world.ids());
                world.stabilize();
            }
        }
        // tick ID HEARTBEATS: ticks only this replica.
        "tick" => (0..number(2)).for_each(|_| world.tick(&[number(1)])),
        // pass HEARTBEATS: advances time without ticking any replica.
        "pass" => world.now += number(1) * super::world::HEARTBEAT,
        // clock ID SECONDS: sets how far its wall clock is ahead.
        "clock" => drop(world.clocks.insert(number(1), number(2))),
        "campaign" => campaign(world, number(1)),
        "stabilize" => world.stabilize(),
        // deliver|drop FROM->TO: acts on the messages now in flight on that link.
        "deliver" | "drop" => deliver_or_drop(world, words[0], words[1]),
        // keep FROM->TO: delays the messages in flight until `give`, even across restarts.
        "keep" => {
            let link = parse_link(words[1]);
            let is_on_link = |packet: &Packet| (packet.from, packet.to) == link;
            let wire = std::mem::take(&mut world.wire);
            let (kept, left): (Vec<_>, Vec<_>) = wire.into_iter().partition(is_on_link);
            world.delayed.extend(kept);
            world.wire.extend(left);
        }
        "give" => world.wire.append(&mut world.delayed),
        // cut|heal FROM->TO, or ID for all of its links.
        "cut" | "heal" => cut_or_heal(world, &words),
        "slow" | "fast" => world.nodes.get_mut(&number(1)).expect(line).slow = words[0] == "slow",
        "persist" => world.persist(number(1)),
        "crash" => world.crash(number(1)),
        // desert ID PEER: reports that the liveness probe found the peer dead.
        "desert" => world.step(number(1), Input::Deserted { peer: ReplicaId(number(2)) }),
        "start" => world.start(number(1)),
        "snapshot" => world.snapshot(number(1)),
        "lose" => world.nodes[&number(1)].disk.lock().unwrap().lose_tail(number(2)),
        // wipe ID: replaces its disk with an empty one, undetected.
        "wipe" => *world.nodes[&number(1)].disk.lock().unwrap() = super::disk::Disk::default(),
        // doubt ID: from its next start, it suspects that its disk was rolled back.
        "doubt" => world.nodes.get_mut(&number(1)).expect(line).config.doubtful = true,
        "damage" => world.nodes[&number(1)].disk.lock().unwrap().corrupt(number(2)),
        // silence ID: its disk writes and sends, but reports completion only at `report`.
        "silence" => world.nodes.get_mut(&number(1)).expect(line).silent = true,
        "report" => world.report(number(1)),
        // fill ID COUNT: creates files without printing the replies.
        "fill" => fill(world, number(1), number(2)),
        // stray ID: makes its tree diverge from the log.
        "stray" => diverge(world, number(1)),
        // resign ID: begins a graceful shutdown.
        "resign" => world.step(number(1), Input::Resign),
        "mount" | "visible" => mount_command(world, number(1), &words),
        "attach" | "depart" | "arrive" => migration_command(world, words[0], number(1), number(2)),
        _ => request(world, line, &words),
    }
}

/// Runs the commands about a replica's own mount.
///
/// * `mount ID on|off`: attaches or detaches it.
/// * `visible ID ZXID`: reports that it has invalidated its cache up to ZXID.
fn mount_command(world: &mut World, id: u64, words: &[&str]) {
    let client = ClientId::OWN;
    let input = match words[0] {
        "mount" => Input::Watches { client, watches: words[2] == "on" },
        _ => Input::Visible { client, zxid: words[2].parse().expect("a number") },
    };
    world.step(id, input);
}

/// Runs `attach`, `depart` or `arrive ID CLIENT`. A departed client is on no replica until it
/// arrives.
fn migration_command(world: &mut World, verb: &str, id: u64, client: u64) {
    let (client_id, name) = (ClientId(client), format!("c{client}").into_bytes().into());
    match verb {
        "attach" => world.step(id, Input::Attach { client: client_id, name }),
        "depart" => {
            let departed = world.depart(id, client_id).expect("the client is attached");
            world.migrating.insert(client_id, departed);
        }
        _ => {
            let departed = world.migrating.remove(&client_id).expect("the client has departed");
            world.arrive(id, client_id, departed);
        }
    }
}

/// Runs a query, or submits a request under the next request id.
fn request(world: &mut World, line: &str, words: &[&str]) {
    let id: u64 = words[1].parse().expect(line);
    match words[0] {
        "status" => return status(world, id),
        "log" => return log(world, id),
        "digests" => return digests(world),
        "time" => return time(world, id),
        _ => world.submitted += 1,
    }
    let caller = world.submitted;
    let member = || words[2].parse::<u64>().expect(line);
    let command = match words[0] {
        "create" => Some(create(words[2])),
        // lock ID INODE: an exclusive lock on the whole file.
        "lock" => Some(lock(Ino(member()))),
        "remove" => Some(remove(words[2])),
        // write ID INODE
        "write" => Some(write(Ino(member()))),
        "let_go" => Some(Command::LetGo { inodes: vec![Ino(99)] }),
        _ => None,
    };
    if let Some(command) = command {
        // The default is the current or next session; `in SESSION` or `by CLIENT` overrides it.
        let after = |word| words.iter().position(|other| *other == word).map(|at| words[at + 1]);
        let number = |word: &str| word.parse().expect(line);
        return match (after("in"), after("by")) {
            (Some(session), _) => {
                let session = SessionId(number(session));
                world.step(id, Input::Submit { id: caller, session, command });
            }
            (None, Some(client)) => {
                world.submit_by(id, ClientId(number(client)), caller, command);
            }
            (None, None) => world.submit(id, caller, command),
        };
    }
    let input = match words[0] {
        "close" => Input::EndSession { client: ClientId::OWN, id: caller },
        "barrier" => Input::Barrier { id: caller },
        "join" => Input::AddMember {
            id: caller,
            name: words[2].to_owned(),
            address: format!("{}:1", words[2]),
            incarnation: 1,
            level: LEVEL,
        },
        "leave" => Input::RemoveMember { id: caller, member: ReplicaId(member()) },
        _ => panic!("unknown command: {line}"),
    };
    world.step(id, input);
}

fn create(name: &str) -> Command {
    Command::Create(Create {
        parent: Ino::ROOT,
        name: name.as_bytes().into(),
        node: NewNode::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    })
}

fn lock(ino: Ino) -> Command {
    let who = TicketInfo { pid: 7, uid: 0, command: b"flock"[..].into() };
    let (start, end) = (0, i64::MAX as u64);
    Command::Lock(Lock { ino, owner: 1, start, end, mode: LockMode::Exclusive, wait: true, who })
}

fn write(ino: Ino) -> Command {
    let data = b"x"[..].into();
    Command::Write(Write { ino, place: WritePosition::Replace(0), data, clear_set_id: false })
}

fn remove(name: &str) -> Command {
    Command::Unlink { parent: Ino::ROOT, name: name.as_bytes().into() }
}

/// Ticks one replica until it is a candidate or the leader, then delivers all messages.
fn campaign(world: &mut World, id: u64) {
    for _ in 0..25 {
        world.tick(&[id]);
        let role = world.nodes[&id].replica.as_ref().map(|replica| replica.status().role);
        if role.is_some_and(|role| role.ends_with("candidate") || role == "leader") {
            return world.stabilize();
        }
    }
    writeln!(world.out, "{id}: does not campaign").unwrap();
}

fn fill(world: &mut World, id: u64, count: u64) {
    for number in 0..count {
        world.submitted += 1;
        world.quiet.insert(world.submitted);
        let command = create(&format!("fill{number}"));
        world.submit(id, world.submitted, command);
        world.stabilize();
    }
}

fn parse_link(text: &str) -> (u64, u64) {
    let (from, to) = text.split_once("->").expect(text);
    (from.parse().expect(text), to.parse().expect(text))
}

fn deliver_or_drop(world: &mut World, verb: &str, text: &str) {
    let link = parse_link(text);
    if verb == "drop" {
        return world.wire.retain(|packet| (packet.from, packet.to) != link);
    }
    let in_flight = world.wire.iter().filter(|packet| (packet.from, packet.to) == link).count();
    for _ in 0..in_flight {
        world.deliver_one(|packet| (packet.from, packet.to) == link);
    }
}

fn cut_or_heal(world: &mut World, words: &[&str]) {
    let Some(target) = words.get(1) else { return world.cut.clear() };
    let pairs = if target.contains("->") {
        vec![parse_link(target)]
    } else {
        let id: u64 = target.parse().expect(target);
        world.ids().into_iter().flat_map(|other| [(id, other), (other, id)]).collect()
    };
    for pair in pairs {
        match words[0] {
            "cut" => world.cut.insert(pair),
            _ => world.cut.remove(&pair),
        };
    }
}

fn diverge(world: &mut World, id: u64) {
    let node = world.nodes.get_mut(&id).expect("the replica exists");
    let mut other = keepfs::tree::Tree::new();
    for zxid in 1..=node.tree.zxid() {
        other.skip(zxid);
    }
    node.tree = other;
}

fn status(world: &mut World, id: u64) {
    let Some(replica) = &world.nodes[&id].replica else {
        return writeln!(world.out, "{id}: down").unwrap();
    };
    let s = replica.status();
    let leader = s.leader.map_or("none".to_owned(), |leader| leader.to_string());
    let numbers = |ids: &[ReplicaId]| ids.iter().map(|id| id.0).collect::<Vec<_>>();
    writeln!(
        world.out,
        "{id}: {} term {} leader {leader} quorum {} commit {} applied {} log {}..{} snapshot {} attentive {:?}",
        s.role,
        s.term,
        s.quorum,
        s.commit,
        s.applied,
        s.log_first,
        s.log_last,
        s.snapshot,
        numbers(&s.attentive),
    )
    .unwrap();
    if let Some(doubt) = s.doubt {
        writeln!(world.out, "{id}: {doubt}").unwrap();
    }
}

/// Prints how far the tree's latest timestamp is ahead, and the clocks that the replica considers
/// skewed.
fn time(world: &mut World, id: u64) {
    let node = &world.nodes[&id];
    let ahead = node.tree.stamp() as i64 - (EPOCH + world.now) as i64;
    let clocks = node.replica.as_ref().expect("the replica is running").status().clocks;
    let off: Vec<_> = clocks.iter().filter(|(_, off)| off.unsigned_abs() > SECOND).collect();
    let off =
        off.iter().map(|(id, off)| format!(", clock of {id} off by {:.0} s", *off as f64 / 1e9));
    let off: String = off.collect();
    writeln!(world.out, "{id}: stamped {:.1} s ahead{off}", ahead as f64 / 1e9).unwrap();
}

fn log(world: &mut World, id: u64) {
    let disk = world.nodes[&id].disk.lock().unwrap();
    let entries: Vec<String> = disk.entries().iter().map(super::format::entry).collect();
    writeln!(world.out, "{id}: {}", entries.join(" ")).unwrap();
}

/// Prints whether all running replicas have the same index and state hash.
fn digests(world: &mut World) {
    let running = world.nodes.values().filter(|node| node.replica.is_some());
    let mut states: Vec<(u64, u64)> =
        running.map(|node| (node.tree.zxid(), node.tree.digest())).collect();
    states.dedup();
    let text = match states.as_slice() {
        [(zxid, _)] => format!("all trees equal at {zxid}"),
        _ => format!("trees at {:?}", states.iter().map(|(zxid, _)| zxid).collect::<Vec<_>>()),
    };
    writeln!(world.out, "{text}").unwrap();
}
