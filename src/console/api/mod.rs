//! The handlers of `/api/v1`, with one module for each page of the console.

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
    use std::fs;

    #[test]
    fn the_reference_lists_exactly_the_routes() {
        let pages = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/api"));
        let text: String =
            pages.unwrap().map(|page| fs::read_to_string(page.unwrap().path()).unwrap()).collect();
        let headings = text.lines().filter(|line| line.starts_with("## `")).map(str::to_owned);
        let routes =
            super::routes().map(|route| format!("## `{} /api/v1/{}`", route.method(), route.name));
        assert_eq!(BTreeSet::from_iter(headings), BTreeSet::from_iter(routes));
    }
}
