//! The console's page, scripts and styles, which are compiled into the binary.

use super::error::ApiError;
use super::reply::Reply;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::IntoResponse;

/// The page loads only its own files. Trusted Types forbid its scripts to parse text as HTML.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The paths that `web/main.js` has a page for, without a final slash.
const PAGES: [&str; 4] = ["", "/tree", "/locks", "/backups"];

struct Asset {
    /// The path in `web/`, and after `/assets/` in the URL.
    name: &'static str,
    content: &'static str,
}

macro_rules! assets {
    ($($name:literal,)+) => {
        &[$(Asset { name: $name, content: include_str!(concat!("web/", $name)) },)+]
    };
}

const ASSETS: &[Asset] = assets![
    "api.js",
    "dialogs.js",
    "dom.js",
    "format.js",
    "icons.js",
    "login.js",
    "logo.svg",
    "main.js",
    "pages/backups.css",
    "pages/backups.js",
    "pages/backups/actions.js",
    "pages/backups/all.js",
    "pages/backups/changes.js",
    "pages/backups/files.js",
    "pages/backups/labels.js",
    "pages/backups/matrix.js",
    "pages/backups/node.js",
    "pages/backups/schedule.js",
    "pages/backups/snapshot.js",
    "pages/backups/timeline.js",
    "pages/locks.css",
    "pages/locks.js",
    "pages/locks/break.js",
    "pages/locks/jobs.js",
    "pages/locks/listing.js",
    "pages/locks/queues.js",
    "pages/locks/sessions.js",
    "pages/overview.css",
    "pages/overview.js",
    "pages/overview/members.js",
    "pages/overview/plot.js",
    "pages/overview/verdict.js",
    "pages/tree.css",
    "pages/tree.js",
    "pages/tree/attributes.js",
    "pages/tree/buttons.js",
    "pages/tree/cache.js",
    "pages/tree/code.js",
    "pages/tree/content.js",
    "pages/tree/editor.js",
    "pages/tree/endings.js",
    "pages/tree/entries.js",
    "pages/tree/history.js",
    "pages/tree/names.js",
    "pages/tree/outline.js",
    "pages/tree/paths.js",
    "pages/tree/search.js",
    "pages/tree/undo.js",
    "router.js",
    "shell.css",
    "shell.js",
    "style.css",
    "widgets.js",
];

pub(super) fn serve(path: &str) -> Reply {
    if PAGES.contains(&path.strip_suffix('/').unwrap_or(path)) {
        let headers =
            [(CONTENT_TYPE, "text/html; charset=utf-8"), (CONTENT_SECURITY_POLICY, PAGE_POLICY)];
        return Ok((headers, include_str!("web/index.html")).into_response());
    }
    let asset = ASSETS.iter().find(|asset| path.strip_prefix("/assets/") == Some(asset.name));
    let asset =
        asset.ok_or_else(|| ApiError::NotFound("no such page; the console is at /".into()))?;
    let content_type = match asset.name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(([(CONTENT_TYPE, content_type)], asset.content).into_response())
}
