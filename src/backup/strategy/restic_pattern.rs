//! Translates restic's exclude patterns to the `.gitignore` syntax in which snapshots record them.
//!
//! restic matches each name with Go's `filepath.Match`. There, only `^` negates a class, a
//! backslash also escapes inside one, and braces are ordinary characters.

use std::ops::RangeInclusive;
use std::str::Chars;

/// See `ExcludeFile::ABSOLUTE`.
pub(super) const ABSOLUTE: &str = "//.//";

/// All characters but `-`, `/` and `]`, each of which needs its own place in a class.
const PLAIN: [RangeInclusive<char>; 4] = ['\u{1}'..=',', '.'..='.', '0'..='\\', '^'..=char::MAX];

/// Translates a line of an exclude file. restic ignores a trailing slash, and lets a negation apply
/// to all that is below its match.
pub(super) fn from_line(pattern: &str) -> Vec<String> {
    let negated = pattern.strip_prefix('!');
    let body = negated.unwrap_or(pattern).replace("$$", "$");
    let anywhere = (!body.starts_with('/')).then_some("**");

    let names = Vec::from_iter(body.split('/').filter(|name| !["", "."].contains(name)));
    if names.is_empty() {
        return Vec::new();
    }

    let glob = Vec::from_iter(anywhere.into_iter().chain(names)).join("/");
    let glob = format!("{ABSOLUTE}{}", translate(&glob, &['{', '}']));
    if negated.is_some() { vec![format!("!{glob}"), format!("!{glob}/**")] } else { vec![glob] }
}

/// Translates the classes of a pattern, and nothing else.
pub(crate) fn with_classes(pattern: &str) -> String {
    translate(pattern, &[])
}

/// Rewrites the classes, and escapes the `literals` outside of them.
fn translate(pattern: &str, literals: &[char]) -> String {
    let mut glob = String::new();
    let mut rest = pattern.chars();
    // After a `[` that is not closed, no other in the same name is. Searching again is quadratic.
    let mut may_close = true;

    while let Some(character) = rest.next() {
        let class = (character == '[' && may_close).then(|| Class::parse(rest.clone())).flatten();
        match (character, class) {
            (_, Some((class, after))) => {
                glob += &class.to_glob();
                rest = after;
            }
            ('[', None) => {
                glob += "\\[";
                may_close = false;
            }
            ('\\', _) => glob.extend([character].into_iter().chain(rest.next())),
            _ if literals.contains(&character) => glob.extend(['\\', character]),
            _ => glob.push(character),
        }
        may_close |= character == '/';
    }
    glob
}

struct Class {
    is_negated: bool,
    ranges: Vec<RangeInclusive<char>>,
}

impl Class {
    /// Parses what follows a `[`, and returns the rest. Returns `None` if the name ends first.
    /// restic refuses a leading `]` and a `-` at either end, which are members here.
    fn parse(mut rest: Chars<'_>) -> Option<(Class, Chars<'_>)> {
        let is_negated = rest.as_str().starts_with('^');
        if is_negated {
            rest.next();
        }

        let mut ranges = Vec::new();
        while ranges.is_empty() || !rest.as_str().starts_with(']') {
            let first = member(&mut rest)?;
            let mut last = first;
            if rest.as_str().starts_with('-') && !rest.as_str().starts_with("-]") {
                rest.next();
                last = member(&mut rest)?;
            }
            ranges.push(first..=last);
        }

        rest.next();
        Some((Class { is_negated, ranges }, rest))
    }

    fn to_glob(&self) -> String {
        let member = |it: char| self.ranges.iter().any(|range| range.contains(&it)).then_some(it);
        let mut glob = String::from(if self.is_negated { "[^" } else { "[" });
        glob.extend(member(']'));
        // A glob's class could match the separator. NUL is in no name, and goes before a `!`.
        glob.push(if self.is_negated { '/' } else { '\0' });

        for range in &self.ranges {
            for plain in &PLAIN {
                let first = *range.start().max(plain.start());
                let last = *range.end().min(plain.end());
                // A lone `[` before a `:` would begin a named class, which restic does not have.
                let is_range = first < last || (first, last) == ('[', '[');

                glob.extend((first <= last).then_some(first));
                glob.extend(['-', last].into_iter().filter(|_| is_range));
            }
        }

        glob.extend(member('-'));
        glob + "]"
    }
}

fn member(rest: &mut Chars<'_>) -> Option<char> {
    let character = rest.next().and_then(|it| if it == '\\' { rest.next() } else { Some(it) });
    character.filter(|it| *it != '/')
}
