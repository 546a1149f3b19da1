//! Reads `tests/plan.toml`, which says when and how each test with a cluster runs.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, fs};
use xxhash_rust::xxh3::xxh3_64;

/// Holds the name of the test that a process belongs to.
pub const TEST_VARIABLE: &str = "ISOLATED_TEST";

/// Makes replicas give every observer a scope, which covers the whole tree.
pub const SCOPED_VARIABLE: &str = "TEST_SCOPED";
/// The start of the name under which a test runs with that variable.
const SCOPED_PREFIX: &str = "scoped::";

const TIME_LIMIT_SECONDS: u64 = 300;
const SLOW_TIME_LIMIT_SECONDS: u64 = 900;

pub static PLAN: LazyLock<Plan> = LazyLock::new(|| {
    let text = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plan.toml")).unwrap();
    toml::from_str(&text).unwrap()
});

/// The tests that a run includes, as `tests/run` names them.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tier {
    Quick,
    /// Those of CI.
    All,
    /// Those of CI outside the quick tier.
    Rest,
    Long,
    /// Any test, at the size that it has in CI.
    Named,
}

impl Tier {
    pub fn from_environment() -> Option<Tier> {
        let name = env::var("TEST_TIER").ok()?;
        Some(
            serde_json::from_value(name.into())
                .unwrap_or_else(|error| panic!("TEST_TIER: {error}")),
        )
    }
}

/// Returns the kinds of host on which a test runs. In CI that is one, which its `name` picks.
pub fn spread<'a, T>(name: &str, kinds: &'a [T]) -> &'a [T] {
    match Tier::from_environment() {
        Some(Tier::All | Tier::Rest) => {
            std::slice::from_ref(&kinds[xxh3_64(name.as_bytes()) as usize % kinds.len()])
        }
        _ => kinds,
    }
}

/// The path of a test within its program.
#[derive(Clone, PartialEq)]
pub struct TestName(String);

impl TestName {
    pub fn new(name: &str) -> TestName {
        TestName(name.to_owned())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the test that this one repeats on scoped observers, if it does.
    pub fn unscoped(&self) -> Option<&str> {
        self.0.strip_prefix(SCOPED_PREFIX)
    }

    /// Returns the name that it shares with its repetitions on other kinds of host.
    fn on_any_host(&self) -> String {
        self.unscoped().unwrap_or(&self.0).replace("::on_observers::", "::on_replicas::")
    }
}

/// Selects the tests whose names contain it.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Filter(String);

impl Filter {
    fn matches(&self, test: &TestName) -> bool {
        test.0.contains(&self.0)
    }
}

fn any_matches(filters: &[Filter], test: &TestName) -> bool {
    filters.iter().any(|filter| filter.matches(test))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    quick: Vec<Filter>,
    any_user: Vec<Filter>,
    short_timeouts: Vec<Filter>,
    on_disk: Vec<Filter>,
    slow: Vec<Filter>,
    long: Vec<Filter>,
    process_events: Vec<Filter>,
    scoped: Vec<Filter>,
    slots: BTreeMap<Filter, usize>,
    /// With the reason for each.
    costly: BTreeMap<Filter, String>,
}

impl Plan {
    /// Fails if a filter matches nothing, as it does after its test has been renamed.
    pub fn assert_matches(&self, tests: &[TestName]) {
        let lists = [
            &self.quick,
            &self.any_user,
            &self.short_timeouts,
            &self.on_disk,
            &self.slow,
            &self.long,
            &self.process_events,
            &self.scoped,
        ];
        for filter in lists.into_iter().flatten().chain(self.slots.keys()).chain(self.costly.keys())
        {
            let is_used = tests.iter().any(|test| filter.matches(test));
            assert!(is_used, "tests/plan.toml: no test matches {:?}", filter.0);
        }
    }

    /// Returns the names under which some of `tests` run once more.
    pub fn scoped_twins(&self, tests: &[TestName]) -> Vec<TestName> {
        let selected = tests.iter().filter(|test| any_matches(&self.scoped, test));
        selected.map(|test| TestName(format!("{SCOPED_PREFIX}{}", test.0))).collect()
    }

    pub fn is_quick(&self, test: &TestName) -> bool {
        any_matches(&self.quick, test)
    }

    pub fn needs_root(&self, test: &TestName) -> bool {
        !self.is_quick(test) && !any_matches(&self.any_user, test)
    }

    /// Returns those of `tests` that a tier runs.
    pub fn select(&self, tier: Tier, mut tests: Vec<TestName>) -> Vec<TestName> {
        match tier {
            Tier::Long | Tier::Named => {}
            Tier::Quick => tests.retain(|test| self.is_quick(test)),
            Tier::All | Tier::Rest => {
                let mut repetitions: BTreeMap<String, Vec<TestName>> = BTreeMap::new();
                for test in tests.drain(..).filter(|test| !any_matches(&self.long, test)) {
                    repetitions.entry(test.on_any_host()).or_default().push(test);
                }

                for (name, kinds) in repetitions {
                    match kinds.iter().find(|test| self.is_quick(test)) {
                        Some(quick) if tier == Tier::All => tests.push(quick.clone()),
                        Some(_) => {}
                        None => tests.extend_from_slice(spread(&name, &kinds)),
                    }
                }
            }
        }
        tests
    }

    pub fn needs_disk(&self, test: &TestName) -> bool {
        any_matches(&self.on_disk, test)
    }

    pub fn is_slow(&self, test: &TestName) -> bool {
        any_matches(&self.slow, test)
    }

    pub fn may_be_costly(&self, test: &TestName) -> bool {
        any_matches(&self.long, test) || self.costly.keys().any(|filter| filter.matches(test))
    }

    pub fn needs_process_events(&self, test: &TestName) -> bool {
        any_matches(&self.process_events, test)
    }

    pub fn time_limit(&self, test: &TestName) -> Duration {
        let default = if self.is_slow(test) { SLOW_TIME_LIMIT_SECONDS } else { TIME_LIMIT_SECONDS };
        Duration::from_secs(super::seeds::variable("TEST_SECONDS").unwrap_or(default))
    }

    pub fn slots(&self, test: &TestName) -> usize {
        let listed = self.slots.iter().filter(|(filter, _)| filter.matches(test));
        listed.map(|(_, slots)| *slots).max().unwrap_or(1)
    }
}

/// Returns the time limit of the running test.
pub fn time_limit() -> Duration {
    PLAN.time_limit(&TestName(env::var(TEST_VARIABLE).unwrap_or_default()))
}

/// Returns whether the running test waits for a timeout, which its cluster then shortens.
pub fn has_short_timeouts() -> bool {
    env::var(TEST_VARIABLE).is_ok_and(|name| any_matches(&PLAN.short_timeouts, &TestName(name)))
}
