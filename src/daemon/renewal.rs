//! Both ends of `keepfs key renew`, which moves an observer to the new key of a rotation.

use crate::cluster::Cluster;
use crate::error::Error;
use crate::node::Node;
use crate::peers::identity::{MountCertificate, Renewal, Role, request_number};
use crate::peers::rpc::bulk;
use crate::peers::rpc::call::{Call, Endpoint};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The reply is `None` from a replica that has only one key.
const SERVICE: Endpoint<(), Result<Option<Renewal>, String>> =
    Endpoint::new("renew-certificate", Duration::from_secs(5));

/// Stores the renewal of the first of `replicas` that has both keys.
pub(crate) fn renew(replicas: &[String], certificate: &MountCertificate) -> Result<(), Error> {
    let mut reasons = Vec::new();

    for address in replicas {
        let dial = |service: &str| bulk::call(std::slice::from_ref(address), certificate, service);
        let reason = match SERVICE.call(dial, &()) {
            Ok(Ok(Some(renewal))) => return certificate.renew(renewal),
            Ok(Ok(None)) => "no rotation is under way there".to_owned(),
            Ok(Err(refusal)) => refusal,
            Err(error) => error.to_string(),
        };
        reasons.push(format!("{address}: {reason}"));
    }

    Err(Error::Other(format!(
        "cannot renew the certificate: {}. That works between `keepfs key rotate begin` and \
         `finish`",
        reasons.join("; ")
    )))
}

/// Serves renewals on a replica.
pub(super) fn offer(node: &Node) {
    let replica = node.clone();
    let serve = move |mut call: Call| {
        call.set_timeout(Some(SERVICE.timeout))?;
        let answer = answer(&replica, &call)?;
        call.send(&answer)
    };
    node.bulk().offer_to_all(SERVICE.name, Arc::new(serve));
}

fn answer(node: &Node, call: &Call) -> io::Result<Result<Option<Renewal>, String>> {
    let caller = call.subject()?;
    let certificate = &call.chain()[0];

    // Whoever has the old key can make a certificate, but only an enrollment puts it in the log.
    // A stored enrollment can have the number of the request in place of the key.
    let mut numbers = request_number(certificate).into_iter().chain([call.key()?]);
    let has_enrolled = numbers.any(|number| node.tree().has_enrolled(caller.incarnation, number));
    if caller.role != Role::Mount || !has_enrolled {
        return Ok(Err("this certificate was not enrolled with a token".into()));
    }

    let keyring = node.bulk().keyring();
    if keyring.trusted().len() == 1 {
        return Ok(Ok(None));
    }

    log::info!("renewing the certificate of {}", caller.name);
    Ok(Renewal::issue(keyring.trusted(), certificate).map(Some).map_err(|it| it.to_string()))
}
