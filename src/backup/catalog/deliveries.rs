//! Reads the deliveries of a node: what releases up to 0.1.9 have stored of its `backup` directory.

use super::Catalog;
use crate::backup::model::delivery::Delivery;
use crate::error::Error;

/// Returns the snapshot `newest` and the deliveries that are near it and earlier, newest first.
/// Returns none if it is no whole delivery.
pub(crate) fn up_to(
    catalog: &dyn Catalog,
    node: &str,
    newest: &str,
) -> Result<Vec<Delivery>, Error> {
    let read = |name: &str| Delivery::from_json(&catalog.manifest(node, name).ok()?);
    let Some(last) = read(newest).filter(|it| it.manifest.is_whole()) else {
        return Ok(Vec::new());
    };

    let names = catalog.shared_snapshots(node)?;
    let earlier = names.iter().rev().skip_while(|it| *it != newest).skip(1);
    let finished = last.finished;
    let near = earlier.filter_map(|it| read(it)).take_while(|it| it.is_near(finished));

    Ok([last].into_iter().chain(near).collect())
}
