//! Types the careless commands of `careless.txt` on a host with one replica.

use crate::system::hosts::{run_in_namespace, users::SETUP};

const PREPARE: &str = r#"up env; a=$PWD/k
    mkdir k/notes k/gone site; echo 1 > k/notes/f; echo 2 > k/notes/f; rmdir k/gone; echo x > site/f
    { $keepfs backup schedule site; $keepfs backup run one; $keepfs tree save saved; } >&2
    try() { code=0; "$keepfs" "$@" < /dev/null > said 2>&1 || code=$?; echo $code $(< said); }
    set -f
"#;

#[test]
fn each_careless_command_gets_a_useful_answer() {
    let lines =
        include_str!("careless.txt").lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
    let cases = Vec::from_iter(lines.map(|line| Vec::from_iter(line.split('|').map(str::trim))));
    assert!(cases.len() >= 75);

    let commands: String = cases.iter().map(|case| format!("try {}\n", case[0])).collect();
    let Some(output) = run_in_namespace(&format!("{SETUP}{PREPARE}{commands}")) else { return };
    assert_eq!(output.lines().count(), cases.len(), "{output}");

    let mut wrong = Vec::new();
    for (case, answer) in cases.iter().zip(output.lines()) {
        let [command, code, expected] = case[..] else { panic!("{case:?}") };
        let misleads = ["os error", "start the daemon", "--force", "--delete", "--erase", "--yes"]
            .iter()
            .any(|text| answer.contains(text) && !command.contains(text));

        if misleads || answer.split(' ').next() != Some(code) || !answer.contains(expected) {
            wrong.push(format!("keepfs {command}: {answer}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
