//! Every numbered promise of docs/reference/semantics.md has its own id, which a test of CI quotes.
//!
//! An id counts in the doc comment of a `#[test]` function, or as the first word of its name.

use super::{report, sources};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

fn documented_promises() -> Vec<String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/semantics.md");
    let promises = promises(&fs::read_to_string(docs).expect("docs/reference/semantics.md"));
    assert!(promises.len() >= 10, "docs/reference/semantics.md numbers its promises: {promises:?}");
    promises
}

/// A test that quotes a shared id would count for both of its promises.
#[test]
fn no_two_promises_have_one_id() {
    let mut seen = BTreeSet::new();
    let repeated = documented_promises().into_iter().filter(|id| !seen.insert(id.clone()));
    report(repeated.map(|id| format!("{id} names more than one promise")).collect());
}

#[test]
fn every_promise_is_quoted_by_a_test() {
    let sources = ["src", "tests"].into_iter().flat_map(sources);
    let plan: toml::Table = include_str!("../plan.toml").parse().expect("the plan is TOML");
    let long: Vec<String> = plan["long"].clone().try_into().expect("a list of filters");

    let mut quoted = BTreeSet::new();
    for source in sources {
        let module =
            source.name().trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
        let is_in_ci = |name: &str| !long.iter().any(|it| format!("{module}::{name}").contains(it));
        quoted.extend(quoted_ids(&source.text, &is_in_ci));
    }

    let missing = documented_promises().into_iter().filter(|id| !quoted.contains(id));
    report(missing.map(|id| format!("no test of CI quotes promise {id}")).collect());
}

/// Returns the ids in bold at the start of a line or a list item: `**F3**` or `- **L12.** ...`.
fn promises(text: &str) -> Vec<String> {
    let id = |line: &str| {
        let bold = line.trim_start().trim_start_matches("- ").strip_prefix("**")?;
        let word: String = bold.chars().take_while(char::is_ascii_alphanumeric).collect();
        is_id(&word).then_some(word)
    };
    text.lines().filter_map(id).collect()
}

/// Whether `word` is capital letters followed by digits.
fn is_id(word: &str) -> bool {
    let number = word.trim_start_matches(|c: char| c.is_ascii_uppercase());
    (1..word.len()).contains(&number.len()) && number.chars().all(|c| c.is_ascii_digit())
}

/// Returns the ids that the tests of a Rust source quote.
fn quoted_ids(source: &str, is_in_ci: &dyn Fn(&str) -> bool) -> Vec<String> {
    let labels = test_labels(source.parse().expect("the source is valid Rust"), is_in_ci);
    let words = labels.iter().flat_map(|label| label.split(|c: char| !c.is_ascii_alphanumeric()));
    words.filter(|word| is_id(word)).map(str::to_owned).collect()
}

/// Returns, for each test that CI runs, its doc lines and its name's first word in capitals.
fn test_labels(tokens: TokenStream, is_in_ci: &dyn Fn(&str) -> bool) -> Vec<String> {
    let mut labels = Vec::new();
    // The attributes of the next item. A doc comment is the attribute `doc = "..."`.
    let mut attributes: Vec<String> = Vec::new();
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Punct(mark) if mark.as_char() == '#' => {
                if let Some(TokenTree::Group(attribute)) = tokens.peek() {
                    attributes.push(attribute.stream().to_string());
                    tokens.next();
                }
                continue;
            }
            TokenTree::Ident(word) if word == "fn" && is_run(&attributes) => {
                let name = tokens.next().expect("a function has a name").to_string();
                if is_in_ci(&name) {
                    labels.extend(name.split('_').next().map(str::to_uppercase));
                    labels.extend(attributes.iter().filter(|it| it.starts_with("doc")).cloned());
                }
            }
            TokenTree::Group(body) if body.delimiter() == Delimiter::Brace => {
                labels.extend(test_labels(body.stream(), is_in_ci));
            }
            _ => {}
        }
        attributes.clear();
    }
    labels
}

fn is_run(attributes: &[String]) -> bool {
    attributes.iter().any(|it| it == "test")
        && !attributes.iter().any(|it| it.starts_with("ignore"))
}

#[test]
fn promises_are_found() {
    let text = "**F1** a\n- **L12.** b\n**bold** c\n  **W3**: d\nsee **F9**\n";
    assert_eq!(promises(text), ["F1", "L12", "W3"]);
}

#[test]
fn only_the_name_and_the_doc_comment_of_a_test_quote_a_promise() {
    let source = r#"
        //! A1
        /// **Q2**, Q3.
        #[test]
        fn q1_holds_a2() { let text = "A3"; /* A4 */ }
        /// A5
        fn a6_helper() {}
        // A7
        #[test]
        fn plain() {}
        /// A8
        #[test]
        #[ignore = "slow"]
        fn a9_ignored() {}
        #[test]
        fn a11_long() {}
        /// A10
        mod tests { #[test] fn q4_nested() {} }
    "#;
    assert_eq!(quoted_ids(source, &|name| name != "a11_long"), ["Q1", "Q2", "Q3", "Q4"]);
}
