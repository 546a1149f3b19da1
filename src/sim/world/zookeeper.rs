//! Runs the real ZooKeeper gateway and reaper on every simulated host, with clients that move
//! between them.

use super::plan::Fault;
use super::{Event, RECOVERY, World};
use crate::replica::{Answer, ClientId, Input};
use crate::sim::env::connection::{Delay, HOLD_MAX};
use crate::sim::rng::Rng;
use crate::sim::workload::context::Request;
use crate::sim::workload::zookeeper::{Findings, ZooKeeperClient};
use crate::sim::{MILLISECOND, SECOND, ZooKeeperCounts};
use crate::tree::{Proposal, SessionId, Tree, Zxid};
use crate::zookeeper::auth::Authenticator;
use crate::zookeeper::gateway::{Call, ConnectionId, Context, Effect, Gateway, TICK};
use crate::zookeeper::reaper::Reaper;
use crate::zookeeper::settings::Settings;
use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The first request id of the gateways and reapers.
const FIRST_REQUEST: u64 = 1 << 50;

const CLIENTS: usize = 5;
/// What a dead session may last beyond two timeouts, of which its gateway and then the reaper may
/// count one each: the time to declare the gateway absent, the validity of its pulse, and a commit.
const EXPIRY_SLACK: u64 = 5 * SECOND;

#[derive(Default)]
pub(crate) struct ZooKeeper {
    servers: BTreeMap<usize, Server>,
    /// Whether some servers grant longer timeouts than others.
    settings_differ: bool,
    users: Vec<User>,
    late_handshakes: Vec<LateHandshake>,
    /// The latest sign of life from each session.
    signs: BTreeMap<SessionId, Sign>,
    requests: u64,
    pub counts: ZooKeeperCounts,
}

/// The ZooKeeper side of one host's process.
struct Server {
    boot: u64,
    gateway: Gateway,
    reaper: Reaper,
    next_tick: Duration,
    calls: BTreeMap<u64, Call>,
}

struct User {
    client: ZooKeeperClient,
    link: Option<Link>,
    /// The simulated time until which it only pings, and moves only if it must.
    idle_until: u64,
    /// The same, but it never moves. Its server then answers it for as long as that may.
    stays_until: u64,
    /// When it sends nothing, as if it had died.
    silence: Range<u64>,
}

/// The first frame of a connection that its client has given up.
struct LateHandshake {
    arrives_at: u64,
    user: usize,
    host: usize,
    frame: Vec<u8>,
}

struct Sign {
    epoch: Zxid,
    at: u64,
}

#[derive(Clone, Copy)]
struct Link {
    host: usize,
    boot: u64,
    id: ConnectionId,
}

fn settings(rng: &mut Rng, may_differ: bool) -> Settings {
    let seconds = if may_differ { rng.one_of([1, 1, 4]) } else { 1 };
    Settings { min_session_timeout: Duration::from_secs(seconds), ..Settings::default() }
}

impl ZooKeeper {
    pub fn make_clients_idle(&mut self, until: u64) {
        self.users.iter_mut().for_each(|user| user.idle_until = until);
    }

    /// Lets a host's clients ping it until `silence` begins.
    pub fn silence_clients_of(&mut self, host: usize, silence: Range<u64>) {
        for user in self.users.iter_mut().filter(|it| it.link.is_some_and(|link| link.host == host))
        {
            user.stays_until = silence.start;
            user.silence = silence.clone();
        }
    }

    /// Runs the apply hook of the host's gateway.
    pub fn before_apply(&self, host: usize, tree: &Tree, proposal: &Proposal) {
        if let Some(server) = self.servers.get(&host) {
            server.gateway.apply_hook()(tree, proposal);
        }
    }

    /// Passes on the answer to request `id`. Returns `false` if the request is not ZooKeeper's.
    pub fn take_answer(&mut self, host: usize, id: u64, answer: &Answer) -> bool {
        if let Some(server) = self.servers.get_mut(&host)
            && let Some(call) = server.calls.remove(&id)
        {
            server.gateway.answer(call, answer.clone());
        }
        id >= FIRST_REQUEST
    }
}

impl World {
    pub fn start_zookeeper(&mut self) {
        self.zookeeper.settings_differ = self.rng.chance(300);
        for number in 0..CLIENTS {
            let client = ZooKeeperClient::new(number, self.rng.one_of([2, 2, 4]) * SECOND);
            self.zookeeper.users.push(User {
                client,
                link: None,
                idle_until: 0,
                stays_until: 0,
                silence: 0..0,
            });
        }
        self.schedule(0, Event::ZooKeeperTurn);
    }

    pub fn step_zookeeper(&mut self) {
        for host in 0..self.hosts.len() {
            if !self.hosts[host].running.as_ref().is_some_and(|running| running.is_mounted) {
                self.zookeeper.servers.remove(&host);
            } else if !self.is_paused(host) {
                self.step_server(host);
            }
        }
        self.deliver_late_handshakes();
        for user in 0..CLIENTS {
            self.receive_responses(user);
            self.send_requests(user);
        }
        let delay = self.rng.between(MILLISECOND, 10 * MILLISECOND);
        self.schedule(delay, Event::ZooKeeperTurn);
    }

    fn step_server(&mut self, host: usize) {
        let boot = self.hosts[host].boot;
        let moment = self.hosts[host].read_clock(self.now);
        let clock = moment.monotonic;
        let Some(running) = &mut self.hosts[host].running else { return };
        self.zookeeper.servers.retain(|at, server| *at != host || server.boot == boot);
        let server = self.zookeeper.servers.entry(host).or_insert_with(|| Server {
            boot,
            gateway: Gateway::new(
                settings(&mut self.rng, self.zookeeper.settings_differ),
                None,
                usize::MAX,
            ),
            reaper: Reaper::default(),
            next_tick: Duration::ZERO,
            calls: BTreeMap::new(),
        });
        let lease =
            running.session.filter(|_| clock < running.replica.session_deadline(ClientId::OWN));
        let context = Context { tree: &running.tree, lease, now: Duration::from_nanos(clock) };
        let mut requests = Vec::new();
        if context.now >= server.next_tick {
            server.next_tick = context.now + TICK;
            let status = running.replica.status();
            server.gateway.tick(context, status.quorum);
            let has_quorum = status.quorum && lease.is_some();
            server.reaper.count(context.tree, has_quorum, context.now);
            if has_quorum && running.replica.leads() {
                let silent = running.replica.silent_sessions();
                let due = server.reaper.due_commands(context.tree, &silent);
                requests
                    .extend(due.iter().map(|it| (Request::Change(lease, it.to_command()), None)));
            }
        }
        server.gateway.step(context);
        while server.gateway.has_work() {
            server.gateway.step(context);
        }
        requests.extend(server.gateway.take_effects().into_iter().filter_map(
            |effect| match effect {
                Effect::Submit { session, command, call } => {
                    Some((Request::Change(Some(session), command), Some(call)))
                }
                Effect::Barrier(call) => Some((Request::Barrier, Some(call))),
                Effect::Pulse(call) => {
                    running.replica.step(moment, Input::HastenKeepAlive { client: ClientId::OWN });
                    Some((Request::Barrier, Some(call)))
                }
                _ => None,
            },
        ));
        let mut events = Vec::new();
        for (request, call) in requests {
            self.zookeeper.requests += 1;
            let id = FIRST_REQUEST + self.zookeeper.requests;
            server.calls.extend(call.map(|call| (id, call)));
            events.push(Event::Request { host, boot, id, request });
        }
        events.into_iter().for_each(|event| self.schedule(0, event));
    }

    fn receive_responses(&mut self, user: usize) {
        let ZooKeeper { servers, users, counts, .. } = &mut self.zookeeper;
        let findings = &mut Findings { now: self.now, checker: &mut self.checker, counts };
        let User { client, link, .. } = &mut users[user];
        for running in self.hosts.iter().filter_map(|host| host.running.as_ref()) {
            client.check_session(&running.tree, findings);
        }
        *link = link.filter(|link| {
            let server = servers.get_mut(&link.host).filter(|server| server.boot == link.boot);
            let Some(Server { gateway, .. }) = server else { return false };
            let Some(output) = gateway.output(link.id) else {
                gateway.disconnect(link.id);
                return false;
            };
            client.receive(output, findings);
            gateway.sent(link.id, output.len());
            true
        });
    }

    /// Lets a client send a few requests, fall silent, or move. It leaves its old connection open,
    /// so that the requests on it race with the move.
    fn send_requests(&mut self, user: usize) {
        let (now, rng) = (self.now, &mut self.rng);
        let ZooKeeper { servers, users, signs, .. } = &mut self.zookeeper;
        let User { client, link, idle_until, stays_until, silence } = &mut users[user];
        if silence.contains(&now) || now >= self.settings.length + RECOVERY || !rng.chance(100) {
            return;
        }
        if let Some(sign) = client.session.and_then(|session| signs.get_mut(&session)) {
            sign.at = now;
        }

        let waited = client.waited(now);
        let is_stuck = now < *stays_until;
        let is_idle = is_stuck || now < *idle_until;
        let is_patient = waited.is_none_or(|waited| waited < client.timeout / 2);
        let stays = is_stuck || is_patient && (is_idle || !rng.chance(50));
        let Some(Link { host, id, .. }) = link.filter(|_| stays) else {
            if !is_stuck {
                self.move_client(user);
            }
            return;
        };

        if let Some(server) = servers.get_mut(&host).filter(|_| waited.is_none()) {
            if is_idle {
                return server.gateway.receive(id, &client.ping(now));
            }
            (0..=rng.below(6)).for_each(|_| server.gateway.receive(id, &client.request(now, rng)));
        }
        if !is_idle && rng.chance(5) {
            *silence = now..now + rng.between(0, 4 * client.timeout);
        }
    }

    fn move_client(&mut self, user: usize) {
        let host = self.rng.below(self.hosts.len());
        if !self.zookeeper.servers.contains_key(&host) {
            return;
        }

        let frame = self.zookeeper.users[user].client.connect(self.now);
        let is_resume = self.zookeeper.users[user].client.session.is_some();
        let may_be_late = is_resume && self.zookeeper.late_handshakes.is_empty();
        if self.injects(Fault::Hold) && may_be_late && self.rng.chance(100) {
            let late = self.rng.between(200 * MILLISECOND, HOLD_MAX);
            let arrives_at = self.settings.length.min(self.now + late);
            self.zookeeper.late_handshakes.push(LateHandshake { arrives_at, user, host, frame });
            self.zookeeper.users[user].link = None;
            self.zookeeper.users[user].idle_until = arrives_at;
        } else {
            self.zookeeper.users[user].link = self.connect_client(user, host, &frame);
        }
    }

    fn connect_client(&mut self, user: usize, host: usize, handshake: &[u8]) -> Option<Link> {
        let server = self.zookeeper.servers.get_mut(&host)?;
        let address = SocketAddr::from(([10, 0, 0, user as u8], 1));
        let login = Authenticator::default().connect(address.ip());

        let id =
            server.gateway.connect(address, login, u128::from(self.rng.next()).to_le_bytes())?;
        server.gateway.receive(id, handshake);
        Some(Link { host, boot: server.boot, id })
    }

    /// Delivers the handshakes that are due. The client's real server then often learns of that
    /// late, and answers its pings for as long as it may.
    fn deliver_late_handshakes(&mut self) {
        let now = self.now;
        let due = self.zookeeper.late_handshakes.extract_if(.., |late| late.arrives_at <= now);

        for LateHandshake { user, host, frame, .. } in due.collect::<Vec<_>>() {
            self.trace.record(now, format_args!("h{host} gets a late handshake of client {user}"));
            self.connect_client(user, host, &frame);

            let serving = self.zookeeper.users[user].link.filter(|link| link.host != host);
            if let Some(link) =
                serving.filter(|_| self.injects(Fault::Hold) && self.rng.chance(700))
            {
                let until = self.settings.length.min(now + self.rng.between(0, 2 * SECOND));
                let delay = Delay::Held { replaced_at: until, until };
                for peer in (0..self.hosts.len()).filter(|peer| *peer != link.host) {
                    self.delay_connection(peer, link.host, delay);
                }

                let user = &mut self.zookeeper.users[user];
                user.stays_until = until;
                user.silence = until..until + 2 * user.client.timeout;
            }
        }
    }

    /// Checks that no dead session outlasts its time in a quorum that has worked since then.
    pub(super) fn check_dead_zookeeper_sessions(&mut self, leader: usize, works_since: u64) {
        let tree = &self.hosts[leader].running.as_ref().expect("the leader runs").tree;

        for (session, state) in tree.znodes().sessions() {
            let fresh = || Sign { epoch: state.epoch, at: self.now };
            let sign = self.zookeeper.signs.entry(session).or_insert_with(fresh);
            if sign.epoch != state.epoch {
                *sign = fresh();
            }

            let limit = 2 * u64::from(state.timeout_ms) * MILLISECOND + EXPIRY_SLACK;
            if self.now > sign.at.max(works_since) + limit {
                let message =
                    format!("ZooKeeper: the dead session {session} lasts while a quorum works");
                self.checker.violation(self.now, message);
            }
        }
    }

    /// Checks the final tree, after the clients have been silent for twice their timeout.
    pub fn check_zookeeper(&mut self) {
        let trees = self.hosts.iter().filter_map(|host| Some(&host.running.as_ref()?.tree));
        let Some(tree) = trees.max_by_key(|tree| tree.zxid()) else { return };
        let ZooKeeper { users, counts, .. } = &mut self.zookeeper;
        let findings = &mut Findings { now: self.now, checker: &mut self.checker, counts };
        users.iter().for_each(|user| user.client.check_creations(tree, findings));
        findings.require(tree.znodes().session_count() == 0, "a silent session has not expired");
    }
}
