//! The handler of `key.cut_off`, which tells whom the last step of a key rotation would cut off.

use super::{AdminError, AdminRequest, to_json};
use crate::cluster::Cluster;
use crate::cluster::health::observers;
use crate::peers::identity::SignerId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Deserialize)]
struct Arguments {
    /// The keys of the rotation. The first one stays.
    keys: [SignerId; 2],
}

#[derive(Serialize, Deserialize)]
pub(crate) struct CutOff {
    /// Each observer that has not shown a certificate of the key that stays, as `HOST (PATH)`.
    pub observers: Vec<String>,
    /// The hosts that have a session, and no record that would tell.
    pub unknown: Vec<String>,
}

/// Replies with `null` if this replica trusts neither key, and so is of another cluster.
pub fn cut_off(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let Arguments { keys } = request.arguments()?;
    let keyring = request.node.bulk().keyring();
    let trusted = keyring.trusted().iter().map(SignerId::of_key).collect::<Result<Vec<_>, _>>()?;
    if !keys.iter().any(|key| trusted.contains(key)) {
        return Ok(Value::Null);
    }

    let expected = observers::expected(request.node);
    let unknown = observers::unrecorded_hosts(&request.node.tree(), &expected);

    let records = expected.iter().map(|it| &it.record);
    let left = records.filter(|record| !record.signers.contains(&keys[0].0));
    let mut observers = Vec::from_iter(left.map(|it| format!("{} ({})", it.host, it.path)));
    observers.sort();
    to_json(CutOff { observers, unknown: unknown.into_iter().collect() })
}
