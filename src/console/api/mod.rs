//! The handlers of `/api/v1`, with one module for each page of the console.
//!
//! The doc comments of the handlers, and of each module's `ROUTES`, are written for users:
//! `docs/reference/api/routes.md` is generated from them.

mod backups;
mod common;
mod locks;
mod overview;
mod tree;

use super::route::Route;

pub(super) use common::TICKET_PARAMETER;

const AREAS: &[&[Route]] =
    &[backups::ROUTES, common::ROUTES, locks::ROUTES, overview::ROUTES, tree::ROUTES];

fn routes() -> impl Iterator<Item = &'static Route> {
    AREAS.iter().copied().flatten()
}

pub(super) fn find(name: &str) -> Option<&'static Route> {
    routes().find(|route| route.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn the_reference_lists_exactly_the_routes() {
        let page = include_str!("../../../docs/reference/api/routes.md");
        let rows = page.lines().filter_map(|line| line.strip_prefix("### `")?.split('`').next());
        let listed = BTreeSet::from_iter(rows.map(str::to_owned));

        let routes = super::routes().map(|it| format!("{} /api/v1/{}", it.method(), it.name));
        assert_eq!(listed, BTreeSet::from_iter(routes));
    }
}
