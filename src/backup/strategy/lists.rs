//! Refuses a list of paths or patterns in a setting that takes one.
//!
//! Such a value is a valid name, so the parser accepts it and a stored strategy keeps its meaning.
//! Only a new text is refused.

use super::syntax::{self, Setting, SyntaxError};

/// Returns the first setting in a strategy's text that looks like a list.
pub(super) fn find_list(text: &[u8]) -> Option<SyntaxError> {
    let lines = syntax::lines(text).ok()?;
    let settings = lines.iter().filter_map(|line| match line.key() {
        Some(_) => line.settings().ok(),
        None => line.name_and_settings().ok().map(|(_, settings)| settings),
    });

    let mut settings = settings.flatten().filter(|it| syntax::takes_path(&it.key));
    settings.find_map(|Setting { line, key, value }| {
        let separator = separator(&value)?;
        let why = format!(
            "{key} takes one value: repeat `{key} =` for each, or write [{separator}] if the \
             character is part of a name"
        );
        Some(SyntaxError { line, why })
    })
}

/// Returns a character that ends the value, or that an absolute path or a pattern follows.
fn separator(value: &str) -> Option<char> {
    let mut depth = 0_usize;
    value.char_indices().find_map(|(at, character)| {
        match character {
            '{' | '[' => depth += 1,
            '}' | ']' => depth = depth.saturating_sub(1),
            _ => {}
        }

        let before = &value[..at];
        let after = value[at + character.len_utf8()..].trim_start_matches([' ', '\t', '"', '\'']);
        let is_separator = match character {
            ',' | ';' => after.is_empty() || after.starts_with(['/', '*']) || before.ends_with(' '),
            ' ' | '\t' => after.starts_with('/') || after.starts_with("*."),
            // A drive letter, as in Wine's `c:/`, is a name.
            ':' => {
                after.starts_with('/') && before.rsplit('/').next().is_some_and(|it| it.len() > 1)
            }
            _ => false,
        };
        (is_separator && depth == 0).then_some(character)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_refused() {
        for line in [
            "path = /srv, /etc",
            "path = /srv,/etc",
            "path = /srv /etc",
            "path = /srv; /etc",
            "path = /srv:/etc",
            "path = \"/srv\" \"/etc\"",
            "path = '/srv', '/etc'",
            "path = \"/srv, /etc\"",
            "path = /srv, period = 1d",
            "path = /srv ; a comment",
            "path = /srv // a comment",
            "full path=/srv,/etc",
            "full path='/srv /etc'",
            "exclude = *.tmp, *.log",
            "exclude = *.tmp *.log",
            "exclude_file = /a /b",
        ] {
            let fault = find_list(format!("kind = full\n{line}\n").as_bytes());
            assert_eq!(fault.map(|fault| fault.line), Some(2), "{line}");
        }
    }

    #[test]
    fn a_name_with_such_characters_is_accepted() {
        for line in [
            "path = /srv/Smith, John/My Files",
            "path = /srv/a,b # /etc, /var",
            "path = /srv/{a,*b}",
            "path = /srv/a[,]/b",
            "path = /srv/Copy of *",
            "path = /home/me/.wine/dosdevices/c:/users",
            "command = tar c /srv /etc",
        ] {
            assert!(find_list(line.as_bytes()).is_none(), "{line}");
        }
    }
}
