//! Runs the commands in a page of the manual, and compares their output with the output that the page shows.

use super::{assert_may_write, read};

/// The words that follow a number which differs between runs.
const UNITS: [&str; 6] = ["s", "min", "B", "KiB", "MiB", "GiB"];
/// The words that follow a count which differs between runs, but must not be 0.
const COUNTED: [&str; 3] = ["cached", "pull", "pulls"];
/// The number of characters that a short digest has, without its algorithm.
const DIGEST_CHARS: usize = 12;

/// A part of a page that a reader would type.
#[derive(Clone, Copy, Debug)]
pub enum Step<'page> {
    /// A block of `sh`, whose output the page does not show.
    Script(&'page str),
    /// A line of a `console` block that begins with `$`, and the lines that the page shows below it.
    Command { typed: &'page str, shown: &'page str },
}

/// Calls `run` for each step of `page`, in order. `run` returns the output, which is ignored for a script. With
/// `KUIK_WRITE_DOCS`, the page gets the new output if its [`essence`] differs.
///
/// # Panics
/// If the page is out of date.
pub fn assert_session(page: &str, mut run: impl FnMut(Step<'_>) -> String) {
    let (file, written) = read(page);
    let replay = |part: &str| {
        if let Some(script) = part.strip_prefix("sh\n") {
            run(Step::Script(script));
        }
        let Some(session) = part.strip_prefix("console\n$ ") else {
            return part.to_owned();
        };
        let commands = session.trim_end().split("\n$ ").map(|command| {
            let (typed, shown) = command.split_once('\n').unwrap_or((command, ""));
            let printed = run(Step::Command { typed, shown });
            format!("$ {typed}\n{printed}").trim_end().to_owned()
        });
        format!("console\n{}\n", commands.collect::<Vec<_>>().join("\n"))
    };
    let current = written.split("```").map(replay).collect::<Vec<_>>().join("```");
    if essence(&current) != essence(&written) {
        assert_may_write(page, &current);
        std::fs::write(file, current).expect("the page is writable");
    }
}

/// Returns the words of a text without what differs between runs: times, sizes, addresses and the choice of the leader.
/// Digests are numbered, so the same digest must still appear in the same places.
pub fn essence(text: &str) -> Vec<String> {
    let (mut words, mut digests) = (Vec::<String>::new(), Vec::new());
    for word in text.split_whitespace() {
        let unit = word.trim_end_matches([',', ':', ';', ')']).trim_end_matches("/s");
        let starts_with_digit = |word: &str| word.trim_start_matches('(').starts_with(|c: char| c.is_ascii_digit());
        let varies = |number: &String| UNITS.contains(&unit) || (COUNTED.contains(&unit) && number != "0");
        if words
            .last()
            .is_some_and(|number| starts_with_digit(number) && varies(number))
        {
            words.pop();
            words.push("QUANTITY".to_owned());
        } else if let Some((name, hex)) = word.split_once("sha256:") {
            let short = hex.get(..DIGEST_CHARS).unwrap_or(hex);
            if !digests.contains(&short) {
                digests.push(short);
            }
            words.push(format!("{name}{:?}", digests.iter().position(|known| *known == short)));
        } else if starts_with_digit(word) && word.ends_with(['s', 'm']) {
            words.push("AGE".to_owned());
        } else if word.contains("127.0.0.1:") {
            words.push("ADDRESS".to_owned());
        } else {
            words.push(word.replace("follower", "leader"));
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_may_differ_but_counts_and_the_order_of_digests_may_not() {
        let shown = essence("3 of 3, 1.9 MiB, 6 s ago, 2s sha256:aa sha256:bb sha256:aa");
        assert_eq!(
            shown,
            essence("3 of 3,  512 B,\n2 min ago, 1m5s sha256:cc sha256:dd sha256:cc")
        );
        assert_ne!(
            shown,
            essence("2 of 3, 1.9 MiB, 6 s ago, 2s sha256:aa sha256:bb sha256:aa")
        );
        assert_ne!(
            shown,
            essence("3 of 3, 1.9 MiB, 6 s ago, 2s sha256:aa sha256:bb sha256:bb")
        );
    }
}
