//! Finds the plain assignments in a shell script. It does not interpret any other statement.

/// A statement with more lines takes the rest of the script, because each line splits it anew.
const LINES_MAX: usize = 200;
/// The words that start a block, each with the one that ends it.
const BLOCKS: [(&str, &str); 3] = [("if", "fi"), ("case", "esac"), ("do", "done")];
/// The characters that a plain value without quotes cannot have.
const WORD_ENDS: &str = " \t;&|<>()\"'\\";

/// A line, together with those that continue it.
pub(super) struct Statement {
    /// The number of its first line. The first of the script is 1.
    pub number: usize,
    pub text: String,
    /// Without quotes and comments.
    pub words: Vec<String>,
    /// Whether it is in a condition, a loop or a function, or after a `return` or a here-document.
    pub is_in_block: bool,
}

/// `NAME=VALUE` or `NAME+=VALUE`, which runs no command.
pub(super) struct Assignment<'a> {
    pub name: &'a str,
    /// Without its quotes. For `+=` it starts with `$NAME`.
    pub value: String,
}

pub(super) fn statements(script: &str) -> Vec<Statement> {
    let mut statements = Vec::new();
    let mut closers = Vec::new();
    let mut lines = script.split('\n').zip(1..);

    while let Some((first, number)) = lines.next() {
        let mut text = first.to_owned();
        let mut count = 1;
        while (count > LINES_MAX || is_continued(&text))
            && let Some((next, _)) = lines.next()
        {
            text.extend(["\n", next]);
            count += 1;
        }

        let words = shell_words::split(&text).unwrap_or_else(|_| vec![text.clone()]);
        let is_in_block = !closers.is_empty();
        follow_blocks(&words, &mut closers);
        statements.push(Statement { number, text, words, is_in_block });
    }
    statements
}

fn is_continued(text: &str) -> bool {
    let is_open = |word: &String| word.ends_with(['\\', '|']) || word.ends_with("&&");
    shell_words::split(text).map_or(true, |words| words.last().is_some_and(is_open))
}

/// Updates the words that the open blocks wait for. In doubt a block stays open.
fn follow_blocks(words: &[String], closers: &mut Vec<&str>) {
    let mut starts_command = true;
    for word in words.iter().flat_map(|word| word.split_inclusive(';')) {
        let bare = word.trim_end_matches([';', '\r']);
        let opened = bare.matches('(').count();
        let closed = bare.matches(')').count();

        if bare == "return" || bare.contains("<<") {
            closers.push("the end of the script");
        } else if let Some((_, closer)) = BLOCKS.iter().find(|(opener, _)| *opener == bare) {
            closers.push(closer);
        } else if bare.ends_with('{') {
            closers.push("}");
        } else if opened > closed {
            closers.push(")");
        } else {
            closers.pop_if(|it| starts_command && *it == bare || *it == ")" && closed > opened);
        }
        starts_command = word.ends_with(';');
    }
}

impl Statement {
    /// Returns the assignment, if the statement is one and otherwise only exports variables.
    pub fn assignment(&self) -> Option<Assignment<'_>> {
        let (target, rest) = self.text.trim_start().split_once('=')?;
        let target = target.strip_prefix("export ").map_or(target, str::trim_start);
        let name = target.trim_end_matches('+');

        let (value, rest) = match rest.chars().next() {
            Some(quote @ ('"' | '\'')) => rest[1..].split_once(quote)?,
            _ => rest.split_at(rest.find(|it| WORD_ENDS.contains(it)).unwrap_or(rest.len())),
        };
        let runs_command = value.contains('`') || value.contains("$(");
        if !is_name(name) || runs_command || value.contains('\r') || !ends_assignment(rest) {
            return None;
        }

        let earlier = if name == target { String::new() } else { format!("${name}") };
        Some(Assignment { name, value: earlier + &value.replace("\\\n", "") })
    }

    pub fn mentions(&self, variable: &str) -> bool {
        let mut names = self.words.iter().flat_map(|word| word.split(|it| !is_in_name(it)));
        names.any(|name| name == variable)
    }

    /// Returns whether this is `export NAME...`, which changes no value.
    pub fn only_exports(&self) -> bool {
        is_export(&self.words)
    }

    pub fn reads_a_script(&self) -> bool {
        self.words.iter().any(|word| word == "." || word == "source")
    }
}

/// Returns whether the text after a value has only a comment or `; export NAME`.
fn ends_assignment(rest: &str) -> bool {
    match rest.trim_start().strip_prefix(';') {
        Some(next) => shell_words::split(next).is_ok_and(|it| it.is_empty() || is_export(&it)),
        // A `#` right after the quote belongs to the value.
        None => !rest.starts_with('#') && shell_words::split(rest).is_ok_and(|it| it.is_empty()),
    }
}

fn is_export(words: &[String]) -> bool {
    let line = words.join(" ");
    let names = line.trim_end_matches(';').strip_prefix("export ");
    names.is_some_and(|names| names.split_whitespace().all(is_name))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_in_name)
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
