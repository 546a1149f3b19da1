//! Join tokens.
//!
//! The tree records each token with its terms and the hosts that enrolled with it. A token without
//! a record is invalid. An observer's access depends on the record of its token, so that record is
//! kept until the token is revoked.
//!
//! A mount is recorded by the number of its certificate, which also names its sessions. That leads
//! from a session to the [`Scope`] of its token.

use super::scope::{ScopeError, check_paths};
use crate::tree::level::MANY_HOSTS_LEVEL;
use crate::tree::txn::Txn;
use crate::tree::{Refusal, Reply, Scope, SessionId, Stamp, Subtrees, TokenTerms, Tree};
use crate::util::cow_map::CowMap;
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of token records. A record is dropped once it has expired and authorizes no
/// mount.
pub const TOKENS_MAX: usize = 1024;
/// The maximum number of hosts that can enroll with one token.
pub const TOKEN_USES_MAX: u32 = crate::limits::HOSTS_PER_TOKEN_MAX;
/// The same below feature level 5.
const EARLY_TOKEN_USES_MAX: u32 = 64;
/// The maximum lifetime of a token, in nanoseconds.
pub const TOKEN_LIFE_MAX: Stamp = 30 * 24 * 3600 * 1_000_000_000;
/// The longest name that fits into a certificate.
const NAME_BYTES_MAX: usize = 64;

/// Token records by id.
pub(crate) type TokenRecords = BTreeMap<u64, Token>;

/// All tokens, with their scopes.
#[derive(Clone, Default)]
pub(crate) struct Tokens {
    records: TokenRecords,
    /// The scopes by the id of their token.
    scopes: CowMap<u64, Arc<Scope>, 32>,
    /// What the hosts of a scoped token read, unless that is the whole tree.
    subtrees: CowMap<u64, Arc<Subtrees>, 32>,
    /// The scoped token of each certificate that has one. Derived from `records` and `scopes`.
    certificates: CowMap<u64, u64, 64>,
    /// The scoped token of each ZooKeeper session whose last gateway had one.
    clients: CowMap<SessionId, u64, 64>,
}

/// Records a mount token with a scope. The order of the fields is part of the disk format.
#[derive(Encode, Decode)]
pub(crate) struct ScopedToken {
    pub token: u64,
    pub terms: TokenTerms,
    pub scope: Scope,
}

/// Records a scoped token whose hosts get only `read`, and what they may write. The order of the
/// fields is part of the disk format.
#[derive(Encode, Decode)]
pub(crate) struct ReadToken {
    pub issued: ScopedToken,
    pub read: Vec<String>,
}

impl ReadToken {
    /// Checks the limits, and that each path leads to a file or directory of `tree`.
    pub fn check(&self, tree: &Tree) -> Result<(), ScopeError> {
        self.issued.scope.check(tree).and_then(|()| check_paths(&self.read, tree))
    }
}

/// A record in the snapshot's section of scopes. The order of variants is part of the disk format.
#[derive(Encode, Decode)]
pub(crate) enum ScopeRecord {
    Token {
        token: u64,
        scope: Arc<Scope>,
    },
    Client {
        session: SessionId,
        token: u64,
    },
    /// From level 5 on.
    Subtrees {
        token: u64,
        subtrees: Arc<Subtrees>,
    },
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Token {
    terms: TokenTerms,
    /// The time from which the token is expired.
    expires: Stamp,
    revoked: bool,
    /// The ids of the hosts that enrolled with the token.
    joiners: BTreeSet<u64>,
}

/// A read-only view of a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenView<'a> {
    pub id: u64,
    pub terms: &'a TokenTerms,
    /// The cluster time from which the token is expired.
    pub expires: Stamp,
    pub revoked: bool,
    /// The number of remaining uses.
    pub left: u32,
    /// The number of mounts that the token authorizes.
    pub admits: u32,
}

impl Token {
    fn view(&self, id: u64) -> TokenView<'_> {
        let left = self.terms.uses.saturating_sub(self.joiners.len() as u32);
        let (expires, revoked, admits) = (self.expires, self.revoked, self.authorized_mounts());
        TokenView { id, terms: &self.terms, expires, revoked, left, admits }
    }

    /// Returns the number of mounts that the token authorizes.
    fn authorized_mounts(&self) -> u32 {
        if self.terms.mount && !self.revoked { self.joiners.len() as u32 } else { 0 }
    }
}

impl Tokens {
    pub fn without_scopes(records: TokenRecords) -> Tokens {
        Tokens { records, ..Tokens::default() }
    }

    pub fn records(&self) -> &TokenRecords {
        &self.records
    }

    /// Returns what a snapshot stores in addition to [`Tokens::records`].
    pub fn scope_records(&self) -> impl Iterator<Item = ScopeRecord> {
        let scopes = self.scopes.iter();
        let clients = self.clients.iter();
        let subtrees = self.subtrees.iter();
        (scopes.map(|(token, scope)| ScopeRecord::Token { token, scope: scope.clone() }))
            .chain(clients.map(|(session, &token)| ScopeRecord::Client { session, token }))
            .chain(
                subtrees.map(|(token, it)| ScopeRecord::Subtrees { token, subtrees: it.clone() }),
            )
    }

    /// Adds a record of a snapshot. Returns `None` for the scope of an unknown token.
    pub fn restore(&mut self, record: ScopeRecord) -> Option<()> {
        match record {
            ScopeRecord::Token { token, scope } => {
                for certificate in &self.records.get(&token)?.joiners {
                    self.certificates.insert(*certificate, token);
                }
                self.scopes.insert(token, scope);
            }
            ScopeRecord::Client { session, token } => self.set_of_client(session, Some(token)),
            ScopeRecord::Subtrees { token, subtrees } => _ = self.subtrees.insert(token, subtrees),
        }
        Some(())
    }

    /// Returns only the token that a certificate was enrolled with, without its other hosts.
    pub fn of_host(&self, token: u64, certificate: u64) -> Tokens {
        let Some(record) = self.records.get(&token) else { return Tokens::default() };
        let record = Token { joiners: [certificate].into(), revoked: false, ..record.clone() };
        let mut own = Tokens::without_scopes([(token, record)].into());

        if let Some(scope) = self.scopes.get(token).cloned() {
            own.restore(ScopeRecord::Token { token, scope });
        }
        if let Some(subtrees) = self.subtrees.get(token).cloned() {
            own.restore(ScopeRecord::Subtrees { token, subtrees });
        }
        own
    }

    pub fn has_scopes(&self) -> bool {
        !self.scopes.is_empty()
    }

    pub fn has_scoped_hosts(&self) -> bool {
        !self.certificates.is_empty()
    }

    /// Returns the scoped token under which a ZooKeeper session was last attached, if any.
    pub fn of_client(&self, session: SessionId) -> Option<u64> {
        self.clients.get(session).copied()
    }

    pub fn set_of_client(&mut self, session: SessionId, token: Option<u64>) {
        match token {
            Some(token) => self.clients.insert(session, token),
            None => self.clients.remove(session),
        };
    }

    fn remove(&mut self, token: u64) {
        let Some(record) = self.records.remove(&token) else { return };
        self.subtrees.remove(token);
        if self.scopes.remove(token).is_some() {
            for certificate in record.joiners {
                self.certificates.remove(certificate);
            }
        }
    }
}

/// Join tokens.
impl Tree {
    /// Returns all tokens, ordered by id. Expired tokens remain until the next token is issued.
    pub fn tokens(&self) -> impl Iterator<Item = TokenView<'_>> {
        self.tokens.records.iter().map(|(id, token)| token.view(*id))
    }

    /// Returns the token with this id, if it is recorded.
    pub fn token(&self, id: u64) -> Option<TokenView<'_>> {
        self.tokens.records.get(&id).map(|token| token.view(id))
    }

    /// Returns the most uses that a new token can have at the cluster's feature level.
    pub(crate) fn token_uses_max(&self) -> u32 {
        if self.level() >= MANY_HOSTS_LEVEL { TOKEN_USES_MAX } else { EARLY_TOKEN_USES_MAX }
    }

    /// Returns whether the mounts that enrolled with `token` are still authorized.
    pub fn admits_mounts(&self, token: u64) -> bool {
        self.tokens.records.get(&token).is_some_and(|token| token.authorized_mounts() > 0)
    }

    /// Returns whether the log has recorded this use of `token`.
    pub(crate) fn has_enrolled(&self, token: u64, joiner: u64) -> bool {
        self.tokens.records.get(&token).is_some_and(|token| token.joiners.contains(&joiner))
    }

    /// Returns the scope of a token, or `None` if it is unrestricted or unknown.
    pub(crate) fn token_scope(&self, token: u64) -> Option<&Scope> {
        self.tokens.scopes.get(token).map(|scope| &**scope)
    }

    /// Returns what a token's hosts read, or `None` if that is the whole tree.
    pub(crate) fn token_subtrees(&self, token: u64) -> Option<&Subtrees> {
        self.tokens.subtrees.get(token).map(|subtrees| &**subtrees)
    }

    /// Returns the token with which a certificate was enrolled, if that token has a scope.
    pub(in crate::tree) fn scoped_token_of(&self, certificate: u64) -> Option<u64> {
        self.tokens.certificates.get(certificate).copied()
    }

    /// Returns whether a certificate that names `token` may propose: the token is in force, and
    /// the certificate's sessions would get its scope.
    pub(crate) fn admits_proposals(&self, token: u64, certificate: u64) -> bool {
        let scoped = self.token_scope(token).map(|_| token);
        self.admits_mounts(token) && self.scoped_token_of(certificate) == scoped
    }
}

impl Txn<'_> {
    /// Records a token, and drops expired tokens that authorize no mount.
    ///
    /// # Errors
    /// `Invalid` if the terms are out of range, `AlreadyExists` if the id is in use, `NoSpace` if
    /// there are too many tokens.
    pub fn issue_token(&mut self, token: u64, terms: &TokenTerms) -> Result<Reply, Refusal> {
        self.live_session()?;
        let long_name = terms.name.as_ref().is_some_and(|name| name.len() > NAME_BYTES_MAX);
        let uses = (1..=self.tree.token_uses_max()).contains(&terms.uses);
        if long_name || !uses || terms.life > TOKEN_LIFE_MAX {
            return Err(Refusal::Invalid);
        }

        self.drop_expired_tokens();
        let stamp = self.stamp();
        let tokens = &mut self.tree.tokens.records;
        if tokens.contains_key(&token) {
            return Err(Refusal::AlreadyExists);
        }
        if tokens.len() >= TOKENS_MAX {
            return Err(Refusal::NoSpace);
        }
        let expires = stamp.saturating_add(terms.life);
        let joiners = BTreeSet::new();
        tokens.insert(token, Token { terms: terms.clone(), expires, revoked: false, joiners });
        Ok(Reply::Done)
    }

    /// Like [`Txn::issue_token`], for a mount token with a scope.
    ///
    /// # Errors
    /// Also `Invalid` for a replica's token, and if [`Scope::check`] fails.
    pub fn issue_scoped_token(&mut self, issued: ScopedToken) -> Result<Reply, Refusal> {
        let ScopedToken { token, terms, scope } = issued;
        if !terms.mount || scope.check(self.tree).is_err() {
            return Err(Refusal::Invalid);
        }

        let reply = self.issue_token(token, &terms)?;
        self.tree.tokens.scopes.insert(token, Arc::new(scope));
        Ok(reply)
    }

    /// Like [`Txn::issue_scoped_token`], for hosts that read only parts of the tree.
    ///
    /// # Errors
    /// Also `Invalid` if they could write everywhere, and if [`ReadToken::check`] fails.
    pub fn issue_read_token(&mut self, request: ReadToken) -> Result<Reply, Refusal> {
        request.check(self.tree).map_err(|_| Refusal::Invalid)?;
        let ReadToken { issued, read } = request;
        let write = issued.scope.write.as_ref().ok_or(Refusal::Invalid)?;

        let token = issued.token;
        let subtrees = Subtrees::new(read.iter().chain(write));
        let reply = self.issue_scoped_token(issued)?;
        self.tree.tokens.subtrees.insert(token, Arc::new(subtrees));
        Ok(reply)
    }

    /// Drops the expired tokens that authorize no mount. A revoked token's scope stays while its
    /// hosts have sessions, whose proposals may still be on their way.
    fn drop_expired_tokens(&mut self) {
        let tree = &*self.tree;
        let sessions = tree.sessions.iter().map(|(session, _)| session);
        let in_use =
            BTreeSet::from_iter(sessions.filter_map(|it| tree.scoped_token_of_session(it)));

        let is_done = |it: &TokenView<'_>| it.expires <= tree.stamp && it.admits == 0;
        let done = tree.tokens().filter(is_done).map(|token| token.id);
        for token in Vec::from_iter(done.filter(|token| !in_use.contains(token))) {
            self.tree.tokens.remove(token);
        }
    }

    /// Enrolls `joiner` with a token. A retry by the same joiner does not count as another use.
    ///
    /// # Errors
    /// `NotFound` if the token is unknown. `NotPermitted` if it is expired, revoked, used up, or
    /// restricted to another name.
    pub fn redeem_token(&mut self, token: u64, name: &str, joiner: u64) -> Result<Reply, Refusal> {
        self.live_session()?;
        let stamp = self.stamp();
        let tokens = &mut self.tree.tokens;
        let record = tokens.records.get_mut(&token).ok_or(Refusal::NotFound)?;
        let wrong_name = record.terms.name.as_ref().is_some_and(|only| only != name);
        if record.revoked || stamp >= record.expires || wrong_name {
            return Err(Refusal::NotPermitted);
        }
        if !record.joiners.contains(&joiner) {
            if record.joiners.len() >= record.terms.uses as usize {
                return Err(Refusal::NotPermitted);
            }
            record.joiners.insert(joiner);
            if tokens.scopes.contains(token) {
                tokens.certificates.insert(joiner, token);
            }
        }
        Ok(Reply::Done)
    }

    /// Revokes a token: it can no longer be redeemed, and its mounts lose access.
    ///
    /// # Errors
    /// `NotFound` if the token is unknown.
    pub fn revoke_token(&mut self, token: u64) -> Result<Reply, Refusal> {
        self.live_session()?;
        self.tree.tokens.records.get_mut(&token).ok_or(Refusal::NotFound)?.revoked = true;
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::TOKENS_MAX;
    use crate::tree::{
        Command, Proposal, Refusal, ReplicaId, Reply, SessionId, Stamp, TokenTerms, Tree,
    };

    const HOUR: Stamp = 3600 * 1_000_000_000;

    struct Log(Tree, u64);

    impl Log {
        fn new() -> Log {
            let mut log = Log(Tree::new(), 0);
            let (host, client, replica) = (b"a"[..].into(), [].into(), ReplicaId(1));
            let open =
                Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 1000, seen: 0 };
            log.apply(0, SessionId::NONE, open).unwrap();
            log
        }

        fn apply(
            &mut self,
            stamp: Stamp,
            session: SessionId,
            command: Command,
        ) -> Result<Reply, Refusal> {
            self.1 += 1;
            let sequence = if session == SessionId::NONE { 0 } else { self.1 };
            let proposal = Proposal { session, sequence, acknowledged: 0, command };
            self.0.apply(self.1, stamp, &proposal).reply
        }

        fn issue(&mut self, stamp: Stamp, token: u64, terms: TokenTerms) -> Result<Reply, Refusal> {
            self.apply(stamp, SessionId(1), Command::IssueToken { token, terms })
        }

        fn redeem(&mut self, stamp: Stamp, token: u64, joiner: u64) -> Result<Reply, Refusal> {
            let command = Command::RedeemToken { token, name: "a".into(), joiner };
            self.apply(stamp, SessionId(1), command)
        }

        fn revoke(&mut self, token: u64) -> Result<Reply, Refusal> {
            self.apply(3, SessionId(1), Command::RevokeToken { token })
        }
    }

    fn two_uses() -> TokenTerms {
        TokenTerms { mount: false, name: None, uses: 2, life: HOUR }
    }

    #[test]
    fn uses_are_limited_and_counted_once_per_joiner() {
        let mut log = Log::new();
        assert_eq!(log.redeem(1, 7, 100), Err(Refusal::NotFound), "it was not issued");
        for token in [7, 8] {
            log.issue(1, token, two_uses()).unwrap();
        }
        assert_eq!(log.issue(1, 7, two_uses()), Err(Refusal::AlreadyExists));
        assert!(log.redeem(1, 7, 100).is_ok() && log.redeem(2, 7, 101).is_ok());
        assert!(log.redeem(3, 7, 100).is_ok(), "a retry after a lost reply succeeds");
        assert_eq!(log.redeem(4, 7, 102), Err(Refusal::NotPermitted));
        assert_eq!((log.0.token(7).unwrap().left, log.0.token(8).unwrap().left), (0, 2));
        assert!(log.redeem(5, 8, 102).is_ok(), "another token");
        assert!(log.redeem(HOUR, 8, 103).is_ok());
        assert_eq!(
            log.redeem(HOUR + 1, 8, 103),
            Err(Refusal::NotPermitted),
            "the token has expired"
        );
    }

    #[test]
    fn name_restriction_and_term_limits_are_enforced() {
        let mut log = Log::new();
        for (token, only) in [(1, "a"), (2, "b")] {
            log.issue(1, token, TokenTerms { name: Some(only.into()), ..two_uses() }).unwrap();
        }
        assert!(log.redeem(2, 1, 100).is_ok());
        assert_eq!(log.redeem(2, 2, 100), Err(Refusal::NotPermitted));
        let invalid_terms = [
            TokenTerms { life: Stamp::MAX, ..two_uses() },
            TokenTerms { uses: 65, ..two_uses() },
            TokenTerms { uses: 0, ..two_uses() },
            TokenTerms { name: Some("x".repeat(65)), ..two_uses() },
        ];
        for terms in invalid_terms {
            assert_eq!(log.issue(3, 9, terms), Err(Refusal::Invalid));
        }
    }

    #[test]
    fn the_limit_on_uses_rises_at_level_5() {
        for (level, limit) in [(4, 64), (5, 8192)] {
            let mut log = Log::new();
            log.0.level = level;
            let terms = |uses| TokenTerms { uses, ..two_uses() };

            assert_eq!(log.issue(1, 7, terms(limit + 1)), Err(Refusal::Invalid));
            assert_eq!(log.issue(1, 7, terms(limit)), Ok(Reply::Done));
        }
    }

    #[test]
    fn expired_tokens_are_dropped_to_make_room() {
        let mut log = Log::new();
        for token in 0..TOKENS_MAX as u64 {
            log.issue(1, token, two_uses()).unwrap();
        }
        assert_eq!(log.issue(HOUR, 9999, two_uses()), Err(Refusal::NoSpace));
        log.issue(HOUR + 1, 9999, two_uses()).unwrap();
        assert_eq!(log.0.tokens().map(|token| token.id).collect::<Vec<_>>(), [9999]);
    }

    #[test]
    fn revocation_survives_a_snapshot() {
        let mut log = Log::new();
        log.issue(1, 7, two_uses()).unwrap();
        log.redeem(1, 7, 100).unwrap();
        log.revoke(7).unwrap();
        assert!(log.redeem(3, 7, 100).is_err() && log.redeem(3, 7, 101).is_err());
        let mut bytes = Vec::new();
        log.0.write_snapshot(&mut bytes).unwrap();
        log.0 = Tree::read_snapshot(&mut bytes.as_slice(), crate::tree::LEVEL).unwrap();
        assert!(log.0.token(7).unwrap().revoked);
        assert_eq!(log.redeem(4, 7, 101), Err(Refusal::NotPermitted));
        assert_eq!(log.revoke(8), Err(Refusal::NotFound));
        let bare = Command::RevokeToken { token: 7 };
        assert!(log.apply(5, SessionId::NONE, bare).is_err());
    }

    #[test]
    fn the_record_of_a_mounts_token_stays_until_it_is_revoked() {
        let mut log = Log::new();
        for token in [7, 8, 9] {
            log.issue(1, token, TokenTerms { mount: true, ..two_uses() }).unwrap();
        }
        log.issue(1, 10, two_uses()).unwrap();
        assert!(!log.0.admits_mounts(7), "the token is unused");
        for token in [7, 8, 10] {
            log.redeem(2, token, 100).unwrap();
        }
        assert!(log.0.admits_mounts(7) && log.0.admits_mounts(8));
        assert!(
            !log.0.admits_mounts(10) && !log.0.admits_mounts(11),
            "a replica token and an unknown token authorize no mounts"
        );
        log.revoke(8).unwrap();
        assert!(!log.0.admits_mounts(8));
        log.issue(2 * HOUR, 12, two_uses()).unwrap();
        assert_eq!(log.0.tokens().map(|token| token.id).collect::<Vec<_>>(), [7, 12]);
        assert_eq!(
            log.redeem(2 * HOUR, 7, 101),
            Err(Refusal::NotPermitted),
            "the token has expired"
        );
        assert!(log.0.admits_mounts(7));
    }
}
