//! Handlers for `follow.view` and `follow.cut_over`.

use super::{AdminError, AdminRequest, BodyWriter, Caller, to_json};
use crate::backup::access::Denial;
use crate::zookeeper::follow::cut_over::readiness::Readiness;
use crate::zookeeper::follow::cut_over::replica::{self, Ending, Finished, View};
use serde_json::Value;
use std::io::Write;

pub fn view(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(View::of(request.node, request.zookeeper.is_some()))
}

pub fn readiness(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(Readiness::of(request.node))
}

/// Receives ZooKeeper's last transactions after the reply, and cuts over.
pub fn cut_over(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let ending: Ending = request.arguments()?;
    let Caller::Local { socket, .. } = request.caller else {
        return Err(Denial::ReplicasOnly.into());
    };

    let socket = socket.try_clone()?;
    let cluster = request.cluster();
    let writer = request.writer();
    let listener = request.zookeeper.cloned();
    let body = move |to: &mut dyn Write| {
        let finished =
            match replica::finish(&*cluster, &*writer, listener.as_ref(), &ending, socket) {
                Ok(zxid) => Finished::Serving { zxid },
                Err(error) => Finished::Failed(error.to_string()),
            };
        writeln!(to, "{}", serde_json::to_string(&finished)?)
    };
    Ok((Value::Null, Box::new(body)))
}
