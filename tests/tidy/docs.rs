//! The source paths, relative links and anchors in the Markdown pages exist, and the pages of
//! limits link to the promises that they cite.

use super::{LAYERS, files_with_extension, report};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn pages() -> Vec<PathBuf> {
    let mut pages = files_with_extension("docs", "md");
    assert!(!pages.is_empty());
    pages.extend(["README.md", "CHANGELOG.md"].map(|name| Path::new(ROOT).join(name)));
    pages
}

#[test]
fn paths_in_the_docs_exist() {
    let root = Path::new(ROOT);
    let exists = |path: &str| root.join(path).exists() || root.join("src").join(path).exists();
    let mut problems = Vec::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        // On other pages, `backup/` and the like name directories of a mount or a disk.
        let names_modules = page.starts_with(root.join("docs/internals"));
        let paths = quoted_words(&text)
            .filter(|word| is_repository_path(word) || names_modules && is_module_folder(word));
        let missing = paths.filter(|path| !exists(path));
        problems.extend(missing.map(|path| format!("{}: no {path}", page.display())));
    }
    report(problems);
}

/// Returns the words in backticks that consist only of the characters of a plain path.
fn quoted_words(text: &str) -> impl Iterator<Item = &str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_./-".contains(c);
    text.split('`').skip(1).step_by(2).filter(move |word| word.chars().all(is_plain))
}

fn is_repository_path(word: &str) -> bool {
    let roots = ["src/", "tests/", "benches/", "examples/", "docs/"];
    word.ends_with(".rs") || roots.iter().any(|root| word.starts_with(root))
}

fn is_module_folder(word: &str) -> bool {
    let first = word.split('/').next().unwrap_or_default();
    word.ends_with('/') && LAYERS.iter().any(|(module, _)| *module == first)
}

/// A reader would not find the short forms in the help, and only those of `keepfs file` work.
#[test]
fn the_manual_spells_commands_as_the_help_does() {
    let commands = "put publish create cat ls rm mv mkdir import export cut-over inspect bench";
    let of_keys = "password recovery-key unlock restic login";
    let hidden = (commands.split(' ').map(|name| format!(" keepfs {name} ")))
        .chain(of_keys.split(' ').map(|name| format!(" keepfs backup {name} ")))
        .chain([" --role mount ".into()]);

    let mut problems = Vec::new();
    for page in pages().iter().filter(|page| !page.ends_with("CHANGELOG.md")) {
        let text = fs::read_to_string(page).unwrap().replace(['`', '('], " ").replace('\n', " \n ");
        let used = hidden.clone().filter(|spelling| text.contains(spelling));
        problems.extend(used.map(|spelling| format!("{}:{spelling}", page.display())));
    }
    report(problems);
}

#[test]
fn links_in_the_docs_resolve() {
    let mut problems = Vec::new();
    for page in pages() {
        for link in relative_links(&fs::read_to_string(&page).unwrap()) {
            if !resolves(&page, &link) {
                problems.push(format!("{}: broken link to {link}", page.display()));
            }
        }
    }
    report(problems);
}

/// Returns whether the file and the anchor that `link` on `page` refers to exist.
fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| anchors(&text).iter().any(|known| known == anchor))
}

/// Returns the lines outside fenced code blocks.
fn prose_lines(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// Returns the targets of `[text](target)` and `[label]: target` that are outside code and have no
/// URL scheme.
fn relative_links(text: &str) -> Vec<String> {
    let prose = prose_lines(text).collect::<Vec<_>>().join("\n");
    let prose: String = prose.split('`').step_by(2).collect();
    let inline = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let definitions = prose.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: "));
    let targets = inline.chain(definitions.map(|(_, target)| target));
    let without_titles = targets.filter_map(|target| target.split_whitespace().next());
    without_titles.filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// Returns the anchors that GitHub gives the headings, and then those of the lines
/// `<a id="NAME"></a>`. A repeated heading gets `-1`, `-2` and so on.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for line in prose_lines(text).filter(|line| line.starts_with('#')) {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let slug = heading.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "");
        let numbered = (1..).map(|number| format!("{slug}-{number}"));
        let mut candidates = std::iter::once(slug.clone()).chain(numbered);
        anchors.extend(candidates.find(|candidate| !anchors.contains(candidate)));
    }
    anchors.extend(prose_lines(text).filter_map(explicit_anchor).map(str::to_owned));
    anchors
}

fn explicit_anchor(line: &str) -> Option<&str> {
    line.strip_prefix("<a id=\"")?.strip_suffix("\"></a>")
}

#[test]
fn the_limits_link_to_the_promises_that_they_cite() {
    let reference = Path::new(ROOT).join("docs/reference");
    let semantics = fs::read_to_string(reference.join("semantics.md")).unwrap();
    let subjects = files_with_extension("docs/reference/limits", "md");
    assert!(!subjects.is_empty());
    let mut pages = vec![(reference.join("limits.md"), "semantics.md")];
    pages.extend(subjects.into_iter().map(|page| (page, "../semantics.md")));

    let mut problems = Vec::new();
    for (page, target) in pages {
        let found = unlinked_promises(&fs::read_to_string(&page).unwrap(), target, &semantics);
        problems.extend(found.iter().map(|problem| format!("{}: {problem}", page.display())));
    }
    report(problems);
}

/// Returns a problem for each promise id in `text` that is not a link to its promise. `target` is
/// the relative path of the page whose text is `semantics`.
fn unlinked_promises(text: &str, target: &str, semantics: &str) -> Vec<String> {
    let prose = prose_lines(text).collect::<Vec<_>>().join(" ");
    let prose = prose.split('`').step_by(2).collect::<Vec<_>>().join(" ");
    // There, S3 names the storage protocol and not the promise.
    let prose = prose.replace("S3 bucket", "bucket");

    let mut problems = Vec::new();
    for id in promise_ids(&prose) {
        let anchor = id.to_lowercase();
        let link = format!("[{id}]({target}#{anchor})");
        let promise = format!("<a id=\"{anchor}\"></a>\n**{id}**");
        if promise_ids(&prose.replace(&link, " ")).contains(id) {
            problems.push(format!("write {id} as {link}"));
        } else if !semantics.contains(&promise) {
            problems.push(format!("{target} has no promise {id} with an anchor above it"));
        }
    }
    problems
}

/// Returns the words that consist of a capital letter and a number.
fn promise_ids(prose: &str) -> BTreeSet<&str> {
    let is_id = |word: &str| {
        let number = word.strip_prefix(|c: char| c.is_ascii_uppercase());
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    };
    prose.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| is_id(word)).collect()
}

#[test]
fn a_promise_id_must_lead_to_its_own_promise() {
    let semantics = "<a id=\"c1\"></a>\n**C1** a\n\n**C2** b\n\n<a id=\"c3\"></a>\n**C4** c\n";
    let problems = |text: &str| unlinked_promises(text, "s.md", semantics).len();
    assert_eq!(problems("([C1](s.md#c1)), `C2`, an S3\nbucket, UTF-8\n```\nC3\n```\n"), 0);
    assert_eq!(problems("[C1](s.md#c1) and C1"), 1);
    assert_eq!(problems("[C1](s.md#c3)"), 1);
    assert_eq!(problems("[C1](other.md#c1)"), 1);
    assert_eq!(problems("[C2](s.md#c2), [C3](s.md#c3), [C9](s.md#c9)"), 3);
}

#[test]
fn explicit_anchors_are_found() {
    let text = "# Files\n<a id=\"f1\"></a>\n**F1** a\n```\n<a id=\"f2\"></a>\n```\n";
    assert_eq!(anchors(text), ["files", "f1"]);
}

#[test]
fn links_are_found() {
    let text = "[a](a.md), [`b`\nc](../b.md#c \"title\") ![d](d.svg) [e](https://example.com)\n\
                `[f](f.md)`\n```\n[g](g.md)\n```\n[h]: #h\n";
    assert_eq!(relative_links(text), ["a.md", "../b.md#c", "d.svg", "#h"]);
}

#[test]
fn headings_become_anchors() {
    let text = "# Reading /proc\n```sh\n# comment\n```\n## No `io_uring`, yet\n## Keys\n### Keys\n";
    assert_eq!(anchors(text), ["reading-proc", "no-io_uring-yet", "keys", "keys-1"]);
}

#[test]
fn a_missing_page_or_heading_does_not_resolve() {
    let page = Path::new(ROOT).join("docs/internals/testing.md");
    assert!(resolves(&page, "#testing") && resolves(&page, "../concepts.md#glossary"));
    assert!(!resolves(&page, "#glossary") && !resolves(&page, "concepts.md"));
}
