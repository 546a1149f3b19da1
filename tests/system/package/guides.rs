//! Runs every block of the guides on the cluster of Getting started, in the order of the README.
//!
//! A `console` block names its hosts in its prompts, and its output is compared. Any other block
//! goes to the function `run_LANGUAGE` of `guides.sh`, on web1. Comments before it change that:
//!
//! | Comment | Effect |
//! |---|---|
//! | `<!-- on: HOST... -->` | It runs on these hosts, at the same time. |
//! | `<!-- given: FUNCTION -->` | Each host first runs that function of `guides.sh`. |
//! | `<!-- as: FUNCTION -->` | That function runs it. |
//! | `<!-- not run: REASON -->` | It is skipped. In the first line, this skips the page. |

use super::fixture::{Host, Programs, Site};
use super::getting_started;
use crate::support::has_programs;
use crate::support::transcript::resembles;
use crate::support::zookeeper::has_zookeeper;
use std::time::{Duration, Instant};
use std::{fs, mem, thread};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// Not a guide, but it shows the output of the reports.
const MONITORING: &str = "docs/operations/monitoring.md";
const NOT_RUN: &str = "<!-- not run: ";
/// Stands for the last token that a command has printed.
const TOKEN: &str = "keepfs-token-...";
/// The commands whose output follows a change only after some seconds.
const REPORTS: [&str; 4] =
    ["keepfs status", "keepfs locks", "keepfs backup status", "keepfs backup matrix"];
const REPORT_DELAY_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Block {
    place: String,
    language: String,
    text: String,
    hosts: Option<String>,
    given: Option<String>,
    runner: Option<String>,
    is_skipped: bool,
}

fn pages() -> Vec<String> {
    let readme = fs::read_to_string(format!("{ROOT}/README.md")).unwrap();
    let (_, index) = readme.split_once("## Documentation").unwrap();

    let guides = fs::read_dir(format!("{ROOT}/docs/guides")).unwrap();
    let guides = guides.map(|it| format!("docs/guides/{}", it.unwrap().file_name().display()));
    let mut pages = Vec::from_iter(guides.chain([MONITORING.to_owned()]));
    pages.sort_by_key(|page| index.find(page).expect(page));
    pages
}

/// Returns the blocks of a page that are to be run.
fn blocks(page: &str) -> Vec<Block> {
    let text = fs::read_to_string(format!("{ROOT}/{page}")).unwrap();
    if text.starts_with(NOT_RUN) {
        return Vec::new();
    }

    let mut blocks = Vec::new();
    let mut next = Block::default();
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let comment = line.strip_prefix("<!-- ").and_then(|it| it.strip_suffix(" -->"));
        match comment.and_then(|it| it.split_once(": ")) {
            Some(("on", hosts)) => next.hosts = Some(hosts.into()),
            Some(("given", function)) => next.given = Some(function.into()),
            Some(("as", function)) => next.runner = Some(function.into()),
            Some(("not run", _)) => next.is_skipped = true,
            _ => assert_eq!(comment, None, "{page}:{number}"),
        }

        if let Some(language) = line.trim_start().strip_prefix("```") {
            let inside = lines.by_ref().take_while(|(line, _)| line.trim() != "```");
            next.text = inside.map(|(line, _)| format!("{line}\n")).collect();
            next.language = language.into();
            next.place = format!("{page}:{number}");
            blocks.push(mem::take(&mut next));
        }
    }

    blocks.retain(|block| !block.is_skipped);
    blocks
}

/// Calls a function of `guides.sh`, and returns all that it has printed.
fn call(host: &Host, function: &str, argument: &str) -> Result<String, String> {
    let argument = shell_words::quote(argument);
    let ran = host.try_sh(&format!("exec 2>&1; . ./guides.sh; {function} {argument}"));
    match ran.code {
        Some(0) => Ok(ran.out),
        code => Err(format!("{}# {function} {argument}\n{}exit {code:?}", host.name, ran.out)),
    }
}

struct Reader<'a> {
    site: &'a Site<4>,
    token: String,
    /// One wrong block does not hide the next.
    failures: Vec<String>,
}

impl Reader<'_> {
    fn follow(&mut self, block: &Block) {
        block.given.iter().for_each(|function| self.call_everywhere(function));

        let results =
            if block.language == "console" { self.type_in(block) } else { self.paste(block) };
        for error in results.into_iter().filter_map(Result::err) {
            self.failures.push(format!("{}: {error}", block.place));
        }
    }

    fn call_everywhere(&mut self, function: &str) {
        self.failures.extend(self.site.hosts.iter().flat_map(|it| call(it, function, "").err()));
    }

    fn paste(&self, block: &Block) -> Vec<Result<String, String>> {
        let runner = &block.runner.clone().unwrap_or(format!("run_{}", block.language));
        let text = &block.text.replace(TOKEN, &self.token);
        let names = block.hosts.as_deref().unwrap_or("web1").split(' ');
        let hosts = names.map(|name| self.site.host(name).expect(name));

        thread::scope(|scope| {
            let calls = Vec::from_iter(hosts.map(|it| scope.spawn(|| call(it, runner, text))));
            calls.into_iter().map(|call| call.join().unwrap()).collect()
        })
    }

    fn type_in(&mut self, block: &Block) -> Vec<Result<String, String>> {
        let site = self.site;
        let host_of = |line: &str| site.host(line.split_once("# ")?.0);
        let runner = block.runner.as_deref().unwrap_or("run_sh");

        let lines = Vec::from_iter(block.text.lines());
        let type_step = |step: &[&str]| {
            let host = host_of(step[0]).expect(step[0]);
            let command = step[0].split_once("# ").unwrap().1.replace(TOKEN, &self.token);
            let output = compare(host, runner, &command, &step[1..].join("\n"))?;

            let token = output.split_whitespace().find(|it| it.starts_with("keepfs-token-"));
            token.inspect(|token| self.token = token.to_string());
            Ok(output)
        };
        lines.chunk_by(|_, line| host_of(line).is_none()).map(type_step).collect()
    }
}

fn compare(host: &Host, runner: &str, command: &str, shown: &str) -> Result<String, String> {
    let is_report = REPORTS.iter().any(|report| command.starts_with(report));
    let began = Instant::now();

    loop {
        let result =
            call(host, runner, command).and_then(|output| match resembles(shown, &output) {
                true => Ok(output),
                false => Err(format!("other output:\n{}# {command}\n{output}", host.name)),
            });
        if result.is_ok() || !is_report || began.elapsed() > REPORT_DELAY_MAX {
            return result;
        }
        thread::sleep(Duration::from_millis(500));
    }
}

#[test]
fn every_block_works_and_the_backups_survive() {
    let programs =
        ["cron", "jq", "nc.openbsd", "pg_ctlcluster", "restic", "rsync", "sqlite3", "zstd"];
    if !has_programs(&programs) || !has_zookeeper() {
        return;
    }
    let names = ["web1", "web2", "web3", "web7"].map(str::to_owned);
    let Some(site) = Site::boot(names, Programs::Borrowed) else { return };
    let mut reader = Reader { site: &site, token: String::new(), failures: Vec::new() };

    reader.call_everywhere("prepare");
    getting_started::follow(&site);
    pages().iter().flat_map(|page| blocks(page)).for_each(|block| reader.follow(&block));
    reader.call_everywhere("check_results");

    assert!(reader.failures.is_empty(), "{}", reader.failures.join("\n\n"));
}
