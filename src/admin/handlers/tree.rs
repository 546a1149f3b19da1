//! Handlers for `tree.save` and `tree.restore`.

use super::{AdminError, AdminRequest, BodyWriter, Caller};
use crate::backup::access::Denial;
use crate::edits::graft::{Step, Summary};
use crate::edits::saved_tree::SavedTree;
use crate::edits::tree_restore::{TreePlace, TreeRestore};
use crate::error::Error;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::io::{BufReader, Write};
use std::time::Duration;

/// How long a client may pause while it sends a saved tree.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// One line of the body that answers `tree.restore`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RestoreEvent {
    Step(Step),
    Done(Summary),
    Failed(String),
}

/// Copies the tree. The body is the saved tree.
pub fn save(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let path = request.arguments::<TreePlace>()?.resolve(request.node);
    let saved = path.and_then(|path| SavedTree::take(request.node, &path));
    let saved = saved?;
    Ok((Value::Null, Box::new(move |to| saved.write(to))))
}

/// Receives a saved tree after the reply, and restores from it.
pub fn restore(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let restore: TreeRestore = request.arguments()?;
    let cluster = request.cluster();
    let writer = request.writer();
    let Caller::Local { socket, .. } = request.caller else {
        return Err(Denial::ReplicasOnly.into());
    };
    let socket = socket.try_clone()?;
    let body = move |to: &mut dyn Write| {
        let mut send = |event: RestoreEvent| {
            writeln!(to, "{}", serde_json::to_string(&event)?).and_then(|()| to.flush())
        };
        socket.set_read_timeout(Some(UPLOAD_TIMEOUT))?;
        let saved = SavedTree::read(&mut BufReader::new(socket));
        let restored = saved.map_err(Error::file("receive", "the saved tree")).and_then(|saved| {
            // A restore continues if its client goes away.
            restore.run(&*cluster, &*writer, &saved, &mut |step| {
                drop(send(RestoreEvent::Step(step.clone())))
            })
        });
        send(restored.map_or_else(|it| RestoreEvent::Failed(it.to_string()), RestoreEvent::Done))
    };
    Ok((Value::Null, Box::new(body)))
}
