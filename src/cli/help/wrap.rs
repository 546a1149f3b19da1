//! Fits a rendered help text into a terminal. clap's own wrapping would break the examples, which
//! must stay commands that can be pasted.

const COLUMNS: usize = 80;
/// The indentation of a description below its term.
const BELOW_TERM: usize = 10;
/// The last column at which a description may start beside its term.
const BESIDE_TERM_MAX: usize = 40;

/// Returns `text`, which may have ANSI styles, in lines of at most [`COLUMNS`].
pub fn fit(text: &str) -> String {
    let mut lines = Vec::new();
    let mut is_example = false;

    for paragraph in text.trim_end().split("\n\n") {
        if !paragraph.starts_with(' ') {
            is_example = paragraph.starts_with("Example");
        }

        if paragraph.lines().all(|line| width(line) <= COLUMNS) {
            lines.push(paragraph.to_owned());
        } else if is_example {
            lines.extend(paragraph.lines().map(example));
        } else if paragraph.lines().any(|line| line.starts_with(' ')) {
            lines.extend(paragraph.lines().map(entry));
        } else {
            lines.push(fill("", paragraph, ""));
        }
        lines.push(String::new());
    }
    lines.join("\n")
}

/// A line's indentation, and its text before and after the first run of spaces.
struct Columns<'a> {
    indent: &'a str,
    term: &'a str,
    description: &'a str,
}

impl Columns<'_> {
    fn of(line: &str) -> Columns<'_> {
        let (indent, text) = line.split_at(line.len() - line.trim_start().len());
        let (term, description) = text.split_once("  ").unwrap_or((text, ""));
        Columns { indent, term, description: description.trim_start() }
    }
}

fn entry(line: &str) -> String {
    let Columns { indent, term, description } = Columns::of(line);
    let head = &line[..line.len() - description.len()];
    let below = " ".repeat(BELOW_TERM);

    if description.is_empty() {
        fill(indent, term, indent)
    } else if width(head) <= BESIDE_TERM_MAX {
        fill(head, description, &" ".repeat(width(head).max(BELOW_TERM)))
    } else {
        format!("{indent}{term}\n{}", fill(&below, description, &below))
    }
}

/// Turns a remark into a comment above its command, and continues that with backslashes.
fn example(line: &str) -> String {
    let Columns { indent, term, description } = Columns::of(line);
    let mut text = String::new();
    if !description.is_empty() {
        let start = format!("{indent}# ");
        text = fill(&start, description, &start) + "\n";
    }
    if width(indent) + width(term) <= COLUMNS {
        return text + indent + term;
    }

    let mut quote = None;
    let words = term.split(|letter| {
        if quote == Some(letter) {
            quote = None;
        } else if quote.is_none() && matches!(letter, '\'' | '"') {
            quote = Some(letter);
        }
        letter == ' ' && quote.is_none()
    });
    text + &break_lines(indent, words, &format!("{indent}    "), " \\")
}

fn fill(start: &str, text: &str, indent: &str) -> String {
    break_lines(start, text.split_whitespace(), indent, "")
}

/// Appends `words` to `start`. A full line gets `end`, and the next one begins with `indent`.
fn break_lines<'a>(
    start: &str,
    mut words: impl Iterator<Item = &'a str>,
    indent: &str,
    end: &str,
) -> String {
    let mut text = String::new();
    let mut line = format!("{start}{}", words.next().unwrap_or_default());

    for word in words {
        if width(&line) + 1 + width(word) + end.len() > COLUMNS {
            text += &format!("{line}{end}\n");
            line = format!("{indent}{word}");
        } else {
            line += &format!(" {word}");
        }
    }
    text + &line
}

/// Counts the characters that are not part of a style.
fn width(text: &str) -> usize {
    let styles = text.split('\x1b').skip(1).filter_map(|rest| Some(rest.find('m')? + 2));
    text.chars().count().saturating_sub(styles.sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_example_is_the_same_command() {
        let command = format!("keepfs {}", "--keep 'daily 7, weekly 4' ".repeat(6));
        let wrapped = example(&format!("  {command}  a remark"));

        assert!(wrapped.lines().all(|line| line.len() <= COLUMNS), "{wrapped}");
        assert_eq!(shell_words::split(&wrapped), shell_words::split(&command));
    }

    #[test]
    fn styles_take_no_room() {
        assert_eq!(width("\x1b[1m--at\x1b[0m é"), 6);
    }
}
