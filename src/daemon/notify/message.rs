//! The words of a message, as text, as variables and as a mail.

use crate::backup::run::command::INPUT_VARIABLE;
use crate::backup::run::subscriptions::Subscription;
use crate::cluster::notifications::Facts;
use mail_builder::MessageBuilder;
use mail_builder::headers::raw::Raw;
use serde::{Deserialize, Serialize};

/// The most problems that a message of several lists.
const LISTED_MAX: usize = 100;
const SUBJECT_BYTES_MAX: usize = 200;
/// The limit of each problem in a message of several, and of each related one.
const LISTED_BYTES_MAX: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Recipient {
    /// Root's mailbox, or the command in the setting `notify`.
    Operator,
    /// The `notify` command of a backup task.
    Task { node: String, id: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Problem,
    Resolved,
    Test,
}

#[derive(Clone)]
pub(super) struct Item {
    pub event: Event,
    pub facts: Facts,
}

#[derive(Clone)]
pub(super) struct Message {
    pub recipient: Recipient,
    /// At least one.
    pub items: Vec<Item>,
}

/// A message in words. Each line begins with a word of keepfs, so that no name from the tree can
/// pass for a header, or for an escape of `mail`.
pub(super) struct Letter {
    /// What the variables describe. Of several problems, it is the most urgent.
    first: Item,
    host: String,
    pub subject: String,
    text: String,
}

impl Recipient {
    pub fn of(subscription: &Subscription) -> Recipient {
        Recipient::Task { node: subscription.node.clone(), id: subscription.task.clone() }
    }

    pub fn node(&self) -> Option<&String> {
        match self {
            Recipient::Operator => None,
            Recipient::Task { node, .. } => Some(node),
        }
    }
}

impl Item {
    fn severity(&self) -> &'static str {
        if self.facts.is_critical { "critical" } else { "warning" }
    }

    fn event(&self) -> &'static str {
        match self.event {
            Event::Problem => "problem",
            Event::Resolved => "resolved",
            Event::Test => "test",
        }
    }

    fn host<'a>(&'a self, sender: &'a str) -> &'a str {
        self.facts.host.as_deref().unwrap_or(sender)
    }

    fn headline(&self, sender: &str) -> String {
        let word = if self.event == Event::Problem { self.severity() } else { self.event() };
        format!("{word} on {}: {}", self.host(sender), self.facts.message)
    }

    fn text(&self, sender: &str) -> String {
        let Facts { message, remedy, related, .. } = &self.facts;
        let host = self.host(sender);
        if self.event == Event::Resolved {
            return format!("Host:     {host}\nResolved: {message}\n");
        }

        let related = related.iter().map(|it| format!("Also:    {}\n", cut(it, LISTED_BYTES_MAX)));
        let related = String::from_iter(related.take(LISTED_MAX));
        format!("Host:    {host}\nProblem: {message}\nRemedy:  {remedy}\n{related}")
    }
}

impl Message {
    pub fn test() -> Message {
        let facts = Facts {
            kind: "test".into(),
            message: "none; `keepfs doctor` has asked for this message".into(),
            remedy: "none is needed".into(),
            ..Facts::default()
        };
        Message { recipient: Recipient::Operator, items: vec![Item { event: Event::Test, facts }] }
    }

    /// Words the message as the replica `sender`.
    pub fn letter(&self, sender: &str) -> Letter {
        let mut items = Vec::from_iter(&self.items);
        items.sort_by_key(|it| (it.event != Event::Problem, !it.facts.is_critical));
        let first = items[0];

        let mut subject = cut(&format!("keepfs {}", first.headline(sender)), SUBJECT_BYTES_MAX);
        let mut text = first.text(sender);
        if let others @ [_, ..] = &items[1..] {
            subject += &format!(" (and {} more)", others.len());
            text += "\n";
            for other in others.iter().take(LISTED_MAX) {
                text += &format!("Also {}\n", cut(&other.headline(sender), LISTED_BYTES_MAX));
            }
        }

        text += &format!("\nSent by {sender}. `keepfs status` lists all problems that are open.\n");
        Letter { first: first.clone(), host: first.host(sender).to_owned(), subject, text }
    }
}

impl Letter {
    pub fn variables(&self) -> Vec<(&'static str, &str)> {
        let Facts { kind, message, remedy, .. } = &self.first.facts;
        vec![
            ("KEEPFS_EVENT", self.first.event()),
            ("KEEPFS_HOST", &self.host),
            ("KEEPFS_KIND", kind),
            ("KEEPFS_SEVERITY", self.first.severity()),
            ("KEEPFS_PROBLEM", message),
            ("KEEPFS_REMEDY", remedy),
            ("KEEPFS_SUBJECT", &self.subject),
            (INPUT_VARIABLE, &self.text),
        ]
    }

    /// Returns the input of `sendmail`, which adds the sender, and takes Unix line ends.
    pub fn mail(&self) -> String {
        let mail = MessageBuilder::new()
            .header("To", Raw::new("root"))
            .header("Auto-Submitted", Raw::new("auto-generated"))
            // A mail reader would decode what follows these two characters.
            .subject(self.subject.replace("=?", "= ?"))
            .text_body(&*self.text);

        mail.write_to_string().expect("an encoded mail is ASCII").replace("\r\n", "\n")
    }
}

/// Shortens a text to `bytes_max`, and marks the cut.
pub(super) fn cut(text: &str, bytes_max: usize) -> String {
    match text.len() > bytes_max {
        true => format!("{}...", &text[..text.floor_char_boundary(bytes_max - 3)]),
        false => text.to_owned(),
    }
}
