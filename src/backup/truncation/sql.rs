//! Checks plain-text dumps of pg_dump, pg_dumpall, mysqldump and sqlite3.
//!
//! Each dump begins and ends with a known line, and pg_dumpall nests one dump for each database. A
//! small lexer ignores the same text inside table data, strings and routines.

use super::StreamDefect;
use super::input::Input;
use std::io::{self, BufRead};

/// A line is classified by this many leading bytes.
const PREFIX: usize = 96;
/// The longest `$tag$`, in bytes.
const TOKEN_MAX: usize = 80;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Postgres,
    Mysql,
    Sqlite,
}

/// The first and last line of one kind of dump.
#[derive(PartialEq)]
struct Markers {
    program: &'static str,
    dialect: Dialect,
    first: Line,
    last: Line,
}

#[derive(PartialEq)]
enum Line {
    Is(&'static str),
    StartsWith(&'static str),
}

const MARKERS: [Markers; 6] = [
    Markers {
        program: "sqlite3",
        dialect: Dialect::Sqlite,
        first: Line::Is("PRAGMA foreign_keys=OFF;"),
        last: Line::Is("COMMIT;"),
    },
    Markers {
        program: "pg_dump",
        dialect: Dialect::Postgres,
        first: Line::Is("-- PostgreSQL database dump"),
        last: Line::Is("-- PostgreSQL database dump complete"),
    },
    Markers {
        program: "pg_dumpall",
        dialect: Dialect::Postgres,
        first: Line::Is("-- PostgreSQL database cluster dump"),
        last: Line::Is("-- PostgreSQL database cluster dump complete"),
    },
    Markers {
        program: "mysqldump",
        dialect: Dialect::Mysql,
        first: Line::StartsWith("-- MySQL dump"),
        last: Line::StartsWith("-- Dump completed"),
    },
    Markers {
        program: "mysqldump",
        dialect: Dialect::Mysql,
        first: Line::StartsWith("-- MariaDB dump"),
        last: Line::StartsWith("-- Dump completed"),
    },
    // With `--skip-comments`, only the session settings show the beginning and the end.
    Markers {
        program: "mysqldump",
        dialect: Dialect::Mysql,
        first: Line::StartsWith("/*!40014 SET @OLD_UNIQUE_CHECKS="),
        last: Line::StartsWith("/*!40014 SET UNIQUE_CHECKS=@OLD_UNIQUE_CHECKS"),
    },
];

/// How a line starts in which a program reports its failure. sqlite3 writes it into the dump and
/// may still exit with 0. The others write it there after `2>&1`.
const FAILURES: [(&str, &str); 7] = [
    ("sqlite3", "/**** ERROR: "),
    ("sqlite3", "/****** CORRUPTION ERROR"),
    ("sqlite3", "ROLLBACK; -- due to errors"),
    ("pg_dump", "pg_dump: error: "),
    ("pg_dumpall", "pg_dumpall: error: "),
    ("mysqldump", "mysqldump: Got error: "),
    ("mariadb-dump", "mariadb-dump: Got error: "),
];

/// Returns the program whose failure `line` reports, if it does.
pub fn failed_program(line: &[u8]) -> Option<&'static str> {
    let failure = FAILURES.iter().find(|(_, start)| line.starts_with(start.as_bytes()));
    failure.map(|(program, _)| *program)
}

impl Line {
    fn matches(&self, line: &[u8]) -> bool {
        match self {
            Line::Is(text) => line.trim_ascii_end() == text.as_bytes(),
            Line::StartsWith(text) => line.starts_with(text.as_bytes()),
        }
    }
}

/// Returns the dialect and the offset of the first line in `start` that begins a dump.
pub fn find(start: &[u8]) -> Option<(Dialect, usize)> {
    let mut offset = 0;
    for line in start.split_inclusive(|byte| *byte == b'\n') {
        if let Some(markers) = MARKERS.iter().find(|markers| markers.first.matches(line)) {
            return Some((markers.dialect, offset));
        }
        offset += line.len();
    }
    None
}

/// Checks that every dump in the stream has its end marker.
pub fn check(dialect: Dialect, input: &mut Input<'_>) -> io::Result<()> {
    let mut open: Vec<&Markers> = Vec::new();
    let mut lexer = Lexer::default();
    let mut prefix = Vec::new();
    loop {
        let next = input.peek(PREFIX)?;
        let line = &next[..memchr::memchr(b'\n', next).unwrap_or(next.len())];
        if next.is_empty() {
            break;
        }
        if lexer.state == State::Code {
            if let Some(program) = failed_program(line) {
                return Err(StreamDefect::Failed(program).into());
            }

            open.pop_if(|innermost| innermost.last.matches(line));
            let begins = |candidate: &&Markers| {
                candidate.dialect == dialect && candidate.first.matches(line)
            };
            match MARKERS.iter().find(begins) {
                // The next dump begins before this one has ended.
                Some(markers) if open.contains(&markers) => break,
                markers => open.extend(markers),
            }
        }
        line.clone_into(&mut prefix);
        match dialect {
            Dialect::Postgres => lexer.postgres_line(&prefix, input)?,
            Dialect::Mysql => lexer.mysql_line(&prefix, input)?,
            // It escapes line breaks in data.
            Dialect::Sqlite => drop(input.skip_until(b'\n')?),
        }
    }
    open.first().map_or(Ok(()), |outermost| Err(StreamDefect::Truncated(outermost.program).into()))
}

/// The construct that the next byte is in.
#[derive(Default, PartialEq)]
enum State {
    #[default]
    Code,
    /// Between two of these quote characters. A doubled quote closes and opens again.
    Quoted(u8),
    /// Between two of these `$tag$`.
    DollarQuoted(Vec<u8>),
    /// The rows of `COPY ... FROM stdin`.
    CopyData,
    /// A trigger, event or routine of MySQL, between `DELIMITER ;;` and `DELIMITER ;`.
    Routine,
}

#[derive(Default)]
struct Lexer {
    state: State,
}

impl Lexer {
    /// Consumes a line that begins with `prefix`. mysqldump escapes line breaks in data.
    fn mysql_line(&mut self, prefix: &[u8], input: &mut Input<'_>) -> io::Result<()> {
        match prefix.trim_ascii_end() {
            b"DELIMITER ;;" => self.state = State::Routine,
            b"DELIMITER ;" => self.state = State::Code,
            _ => {}
        }
        input.skip_until(b'\n').map(drop)
    }

    /// Consumes a line that begins with `prefix`.
    fn postgres_line(&mut self, prefix: &[u8], input: &mut Input<'_>) -> io::Result<()> {
        match self.state {
            State::CopyData if prefix.trim_ascii_end() == b"\\." => self.state = State::Code,
            State::CopyData => {}
            // A command for psql has its own rules for quotes.
            State::Code if prefix.starts_with(b"\\") => {}
            _ => return self.statement_line(input),
        }
        input.skip_until(b'\n').map(drop)
    }

    /// Follows the quotes of one line of SQL.
    fn statement_line(&mut self, input: &mut Input<'_>) -> io::Result<()> {
        const COPY: &[u8] = b" FROM stdin;";
        loop {
            let bytes = input.fill_buf()?;
            let found = match &self.state {
                State::Quoted(quote) => memchr::memchr(*quote, bytes),
                State::DollarQuoted(_) => memchr::memchr(b'$', bytes),
                _ => bytes.iter().position(|byte| b"\n'\"$- ".contains(byte)),
            };
            let (plain, is_at_end) = (found.unwrap_or(bytes.len()), bytes.is_empty());
            input.consume(plain);
            if is_at_end {
                return Ok(());
            } else if found.is_none() {
                continue;
            }
            let next = input.peek(TOKEN_MAX)?;
            let mut length = 1;
            match (&self.state, next) {
                (State::Quoted(_), _) => self.state = State::Code,
                (State::DollarQuoted(tag), _) if next.starts_with(tag) => {
                    length = tag.len();
                    self.state = State::Code;
                }
                (State::DollarQuoted(_), _) => {}
                (_, [b'\n', ..] | [b'-', b'-', ..]) => return input.skip_until(b'\n').map(drop),
                (_, [quote @ (b'\'' | b'"'), ..]) => self.state = State::Quoted(*quote),
                _ if next.starts_with(COPY) => {
                    self.state = State::CopyData;
                    return input.skip_until(b'\n').map(drop);
                }
                _ => {
                    if let Some(tag) = dollar_tag(next) {
                        length = tag.len();
                        self.state = State::DollarQuoted(tag.to_vec());
                    }
                }
            }
            input.consume(length);
        }
    }
}

/// Returns the `$tag$` at the start of `text`. `$1` is a parameter.
fn dollar_tag(text: &[u8]) -> Option<&[u8]> {
    let name = text.strip_prefix(b"$").filter(|it| !it.first().is_some_and(u8::is_ascii_digit))?;
    let length = name.iter().position(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_')?;
    (name[length] == b'$').then(|| &text[..length + 2])
}
