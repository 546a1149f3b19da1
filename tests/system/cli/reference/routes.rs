//! Generates `docs/reference/api/routes.md` from the doc comments of the routes' handlers.

use super::assert_current;
use std::fs;
use std::path::Path;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/console/api");
const INTRODUCTION: &str = "\
# Routes of the HTTP API

[HTTP API](README.md) describes the login, the errors and the limits that all routes share.

";

/// A module with routes.
struct Area {
    title: &'static str,
    file: &'static str,
}

const AREAS: [Area; 5] = [
    Area { title: "The host", file: "common.rs" },
    Area { title: "The cluster", file: "overview/mod.rs" },
    Area { title: "The tree", file: "tree/mod.rs" },
    Area { title: "Locks, jobs and sessions", file: "locks/mod.rs" },
    Area { title: "Backups", file: "backups/mod.rs" },
];

/// Returns the doc comment of the top-level item whose first line contains `item`.
fn doc_comment(file: &Path, item: &str) -> String {
    let source = fs::read_to_string(file).unwrap();
    let mut comment = String::new();

    for line in source.lines() {
        if let Some(text) = line.strip_prefix("///") {
            let text = text.strip_prefix(' ').unwrap_or(text);
            comment += &format!("{}{text}\n", if text.starts_with('#') { "##" } else { "" });
        } else if line.contains(item) && !line.starts_with(' ') {
            return comment;
        } else {
            comment.clear();
        }
    }
    panic!("{} has no {item}", file.display())
}

/// Renders a route from its declaration in `area`, such as `read("locks", list::list)`.
fn route(area: &Path, declaration: &str) -> String {
    let words = Vec::from_iter(declaration.split(['"', ')']).take(3));
    let [kind, name, handler] = words[..] else { panic!("{declaration}") };
    let handler = handler.trim_start_matches([',', ' ']);

    let text = match handler.split_once("::") {
        Some((module, function)) => {
            doc_comment(&area.with_file_name(format!("{module}.rs")), &format!("fn {function}("))
        }
        None => doc_comment(area, &format!("fn {handler}(")),
    };
    assert!(!text.is_empty(), "{handler} needs a doc comment");

    let method = if kind == "change(" { "POST" } else { "GET" };
    format!("### `{method} /api/v1/{name}`\n\n{text}\n")
}

#[test]
fn the_page_is_current() {
    let mut page = INTRODUCTION.to_owned();

    for Area { title, file } in AREAS {
        let file = Path::new(SOURCES).join(file);
        let start = format!("## {title}\n\n{}", doc_comment(&file, "const ROUTES"));
        page += &format!("{}\n\n", start.trim_end());

        let source = fs::read_to_string(&file).unwrap();
        page.extend(source.split("Route::").skip(1).map(|it| route(&file, it)));
    }
    assert_current("api/routes.md", &page);
}
