//! Compares a command's output with what the docs show.

/// Returns whether `output` is the text `shown`, in which `...` stands for anything.
pub fn matches(shown: &str, output: &str) -> bool {
    let Some((start, shown)) = shown.split_once("...") else { return shown == output };
    let Some(rest) = output.strip_prefix(start) else { return false };
    (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|rest| matches(shown, rest))
}

/// Like [`matches`], but word by word. A word with a time, an id or a measure stands for any word,
/// so a page can show real output. Names such as `web1`, and counts below ten, must be equal.
pub fn resembles(shown: &str, output: &str) -> bool {
    let [shown, output] = [shown, output].map(|text| Vec::from_iter(text.split_whitespace()));
    words_resemble(&shown, &output)
}

fn words_resemble(shown: &[&str], output: &[&str]) -> bool {
    match (shown, output) {
        (["...", rest @ ..], _) => (0..=output.len()).any(|at| words_resemble(rest, &output[at..])),
        ([word, rest @ ..], [real, others @ ..]) => {
            (varies(word) || matches(word, real)) && words_resemble(rest, others)
        }
        _ => shown.is_empty() && output.is_empty(),
    }
}

fn varies(word: &str) -> bool {
    let is_seconds = word.strip_suffix('s').is_some_and(|count| count.parse::<u8>().is_ok());
    is_seconds || word.bytes().filter(u8::is_ascii_digit).count() > 1
}
