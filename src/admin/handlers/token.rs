//! Handlers for the `token.*` requests, which issue, list and revoke join tokens.

use super::{AdminError, AdminRequest, to_json};
use crate::cluster::Cluster;
use crate::node::{Scope, Subtrees, TOKEN_LIFE_MAX, TokenTerms, TokenView};
use crate::peers::identity::{Role, is_name};
use crate::util::clock::wall_clock;
use crate::util::escape;
use crate::util::moment;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

#[derive(Deserialize)]
struct IssueArguments {
    /// `replica` or `mount`.
    role: String,
    /// The only host name that may use the token, if it is restricted.
    name: Option<String>,
    /// The number of hosts that may enroll.
    uses: u32,
    /// The token's lifetime, in nanoseconds.
    life: u64,
}

#[derive(Deserialize)]
struct ScopeArguments {
    scope: Scope,
}

#[derive(Deserialize)]
struct ReadArguments {
    read: Vec<String>,
}

#[derive(Deserialize)]
struct RevokeArguments {
    /// The token's id.
    token: u64,
}

/// One token in the reply to `token.list`.
#[derive(Debug, Serialize, Deserialize)]
pub struct TokenRow {
    /// The id, as 16 hexadecimal digits.
    id: String,
    role: String,
    /// The only host name that may use the token, if it is restricted.
    name: Option<String>,
    /// The expiry in cluster time, in nanoseconds since the epoch.
    expires: u64,
    /// The same in RFC 3339.
    expires_time: String,
    /// The total number of hosts that may enroll.
    uses: u32,
    /// The number of uses that remain.
    left: u32,
    /// The number of mounts that enrolled with the token.
    mounts: u32,
    /// `valid`, `expired`, `revoked` or `used`. Only a valid token can enroll a host.
    state: String,
    /// Seconds until the token expires.
    seconds_left: u64,
    /// `None` if the token is unrestricted.
    scope: Option<Scope>,
    /// The paths that its hosts read, or `None` for the whole tree.
    read: Option<Vec<String>>,
}

impl TokenRow {
    /// Builds the row. `now` is in nanoseconds since the epoch.
    fn new(
        token: &TokenView<'_>,
        scope: Option<&Scope>,
        read: Option<&Subtrees>,
        now: u64,
    ) -> TokenRow {
        let state = match () {
            () if token.revoked => "revoked",
            () if token.expires <= now => "expired",
            () if token.left == 0 => "used",
            () => "valid",
        };
        let role = if token.terms.mount { Role::Mount } else { Role::Replica };
        TokenRow {
            id: format!("{:016x}", token.id),
            role: role.to_string(),
            name: token.terms.name.clone(),
            expires: token.expires,
            expires_time: moment::rfc_3339(token.expires),
            uses: token.terms.uses,
            left: token.left,
            mounts: token.admits,
            state: state.into(),
            seconds_left: Duration::from_nanos(token.expires.saturating_sub(now)).as_secs(),
            scope: scope.cloned(),
            read: read.map(|it| it.paths().map(String::from).collect()),
        }
    }

    /// Returns what the token's hosts may read and change, or `None` if it is unrestricted.
    pub(crate) fn scope(&self) -> Option<String> {
        let read = self.read.iter().flatten().map(|path| format!("read {path}, "));
        Some(read.chain([self.scope.as_ref()?.to_string()]).collect())
    }

    /// Returns the cells of this row in `keepfs token list`.
    pub fn cells(&self) -> Vec<String> {
        vec![
            self.id.clone(),
            self.role.clone(),
            self.name.clone().unwrap_or_else(|| "-".into()),
            format!("{} of {}", self.left, self.uses),
            self.mounts.to_string(),
            format!("{}s", self.seconds_left),
            self.state.clone(),
        ]
    }
}

/// Issues a token, and returns its text once its record is committed.
pub fn issue(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let token = request.node.issue_token(requested_terms(request)?)?;
    log::info!("{token:?} was issued to {}", request.caller);
    to_json(token.to_string())
}

/// Like [`issue`], with a scope.
pub fn issue_scoped(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    issue_restricted(request, None)
}

/// Like [`issue_scoped`], for hosts that read only some paths.
pub fn issue_reader(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    issue_restricted(request, Some(request.arguments::<ReadArguments>()?.read))
}

fn issue_restricted(
    request: &AdminRequest<'_>,
    read: Option<Vec<String>>,
) -> Result<Value, AdminError> {
    let ScopeArguments { scope } = request.arguments()?;
    let scope = scope.normalized();
    let paths = read.iter().flatten().map(|path| format!("read {path}, "));
    let shown = escape::message(String::from_iter(paths.chain([scope.to_string()])));

    let token = request.node.issue_scoped_token(requested_terms(request)?, scope, read)?;
    log::info!("{token:?} ({shown}) was issued to {}", request.caller);
    to_json(token.to_string())
}

fn requested_terms(request: &AdminRequest<'_>) -> Result<TokenTerms, AdminError> {
    let IssueArguments { role, name, uses, life } = request.arguments()?;
    let mount = role.parse::<Role>()? == Role::Mount;
    if life > TOKEN_LIFE_MAX {
        return Err(AdminError::Refused("a token lasts 30 days at most".into()));
    }
    if let Some(name) = name.iter().find(|name| !is_name(name)) {
        return Err(AdminError::Refused(format!("{name:?} is not a valid host name")));
    }
    Ok(TokenTerms { mount, name, uses, life })
}

pub fn list(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let tree = request.node.tree();
    // The tree's timestamp advances only with commits, so use the local clock if it is later.
    let now = tree.stamp().max(wall_clock());
    let rows = tree.tokens().map(|token| {
        TokenRow::new(&token, tree.token_scope(token.id), tree.token_subtrees(token.id), now)
    });
    to_json(rows.collect::<Vec<_>>())
}

/// Revokes a token, and replies once that is committed.
pub fn revoke(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let RevokeArguments { token } = request.arguments()?;
    to_json(request.node.revoke_token(token)?)
}

/// Revokes a login of the console. Logins have no record, so this first creates one that outlives
/// the login. No join token exists for that record.
pub fn revoke_login(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let RevokeArguments { token } = request.arguments()?;
    let name = Some("(console)".into());
    let terms = TokenTerms { mount: false, name, uses: 1, life: TOKEN_LIFE_MAX };
    let recorded = request.node.tree().token(token).map(|record| record.terms.clone());
    match recorded {
        None => request.node.record_token(token, terms)?,
        Some(recorded) if recorded == terms => {}
        Some(_) => {
            return Err(AdminError::Refused(
                "this is the id of a join token; use `keepfs token revoke`".into(),
            ));
        }
    }
    request.node.revoke_token(token)?;
    log::info!("console login {token:016x} was revoked by {}", request.caller);
    Ok(Value::Null)
}
