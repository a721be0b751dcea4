//! Checks that sentences name their subject: none may start with "What" or "Who" unless it is a question
//! (docs/development.md has the rule). Covers comments and string literals in Rust, and Markdown.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::metadata::workspace_root;

/// Words that may only start a question.
const QUESTION_WORDS: [&str; 4] = ["What", "Whatever", "Who", "Whoever"];

/// Paths with text that others wrote.
const EXCLUDED: [&str; 2] = ["crates/third_party/", "CHANGELOG"];

/// Characters that Markdown and prose put around words.
const AROUND_WORDS: [char; 7] = ['*', '_', '(', ')', '"', '\'', '`'];

const ADVICE: &str = "start with the subject, such as \"Returns the ...\", \"The image that ...\" or \"Pods that ...\"";

/// A line of text and its number in the file.
type Line = (usize, String);

/// Runs the check on all tracked files.
///
/// # Errors
/// Names the file, the line and the text of every sentence to rewrite.
pub(crate) fn check() -> Result<()> {
    let root = workspace_root();
    let output = Command::new("git")
        .args(["ls-files", "-z", "*.rs", "*.md"])
        .current_dir(root)
        .output()
        .context("start git")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "git ls-files: {}", stderr.trim());
    let paths = String::from_utf8(output.stdout).context("git ls-files")?;
    let mut wrong = Vec::new();
    for path in paths.split_terminator('\0') {
        if EXCLUDED.iter().any(|excluded| path.starts_with(excluded)) {
            continue;
        }
        let file = std::fs::read_to_string(root.join(path)).with_context(|| format!("read {path}"))?;
        let texts = if path.ends_with(".rs") {
            rust_texts(&file)
        } else {
            vec![numbered(1, &file)]
        };
        let sentences = texts.iter().flat_map(|text| sentences_without_subject(text));
        wrong.extend(sentences.map(|(line, sentence)| format!("{path}:{line}: {sentence}")));
    }
    if !wrong.is_empty() {
        bail!("{ADVICE}\n    {}", wrong.join("\n    "));
    }
    Ok(())
}

fn numbered(first: usize, text: &str) -> Vec<Line> {
    let lines = text.lines().enumerate();
    lines.map(|(i, line)| (first + i, line.to_owned())).collect()
}

/// Returns the comments of a Rust file as one text, and each string literal as another.
fn rust_texts(source: &str) -> Vec<Vec<Line>> {
    let (mut comments, mut texts) = (Vec::new(), Vec::new());
    let (mut at, mut line) = (0, 1);
    while let Some(found) = source[at..].find(['/', '"', '\'']) {
        let (before, rest) = source.split_at(at + found);
        line += before[at..].matches('\n').count();
        let length = if rest.starts_with("//") {
            let comment = rest.lines().next().unwrap_or_default();
            comments.push((line, comment.trim_start_matches(['/', '!']).to_owned()));
            comment.len()
        } else if let Some(rest) = rest.strip_prefix('"') {
            let literal = &rest[..literal_length(before, rest)];
            texts.push(numbered(line, &literal.replace("\\n", " ")));
            line += literal.matches('\n').count();
            literal.len() + 2
        } else {
            char_length(rest)
        };
        at = (before.len() + length).min(source.len());
    }
    texts.push(comments);
    texts
}

/// Returns the length of the string literal at the start of `rest`, without quotes. `before` tells whether it is raw.
fn literal_length(before: &str, rest: &str) -> usize {
    let prefix = before.trim_end_matches('#');
    let end = if prefix.ends_with('r') {
        rest.find(&format!("\"{}", "#".repeat(before.len() - prefix.len())))
    } else {
        let mut is_escaped = false;
        rest.find(|letter| {
            let is_end = letter == '"' && !is_escaped;
            is_escaped = letter == '\\' && !is_escaped;
            is_end
        })
    };
    end.unwrap_or(rest.len())
}

/// Returns the length of the character literal at the start of `rest`; 1 for a lifetime or a slash.
fn char_length(rest: &str) -> usize {
    let mut letters = rest.chars();
    match (letters.next(), letters.next(), letters.next()) {
        (Some('\''), Some('\\'), Some(_)) => rest[3..].find('\'').map_or(1, |end| end + 4),
        (Some('\''), Some(letter), Some('\'')) => letter.len_utf8() + 2,
        _ => 1,
    }
}

/// Returns the sentences of `text` that start with one of [`QUESTION_WORDS`] and are no questions, with their line
/// numbers. Skips headings, labels of table rows, code blocks and generated tables.
fn sentences_without_subject(text: &[Line]) -> Vec<Line> {
    let (mut wrong, mut paragraph) = (Vec::new(), Vec::new());
    let (mut is_code, mut is_generated, mut previous) = (false, false, 0);
    for (number, line) in text {
        let line = line.trim();
        let is_adjacent = *number == previous + 1;
        previous = *number;
        let is_fence = line.starts_with("```");
        is_code = (is_code && is_adjacent) != is_fence;
        if let Some(name) = line.strip_prefix("<!-- ") {
            let end = format!("<!-- end of {name}");
            is_generated = text.iter().any(|(_, line)| line.trim() == end);
        }
        let is_prose = !(is_code || is_fence || is_generated || line.starts_with('#'));
        if !is_adjacent || !is_prose || line.is_empty() || line.starts_with(['-', '|']) {
            wrong.extend(without_subject(&paragraph));
            paragraph.clear();
        }
        if is_prose {
            let words = line.trim_start_matches('-').split_whitespace();
            paragraph.extend(words.map(|word| (*number, word)));
        }
    }
    wrong.extend(without_subject(&paragraph));
    wrong
}

/// Returns the wrong sentences of a paragraph, which is given as words with their line numbers.
fn without_subject(paragraph: &[(usize, &str)]) -> Vec<Line> {
    let mut wrong = Vec::new();
    let mut rest = paragraph;
    while !rest.is_empty() {
        // A lower-case word after a full stop continues the sentence, as after "e.g.".
        let is_end = |pair: &[(usize, &str)]| {
            ends_with(pair[0].1, &['.', '!', '?']) && !pair[1].1.starts_with(char::is_lowercase)
        };
        let end = rest.windows(2).position(is_end);
        let (sentence, after) = rest.split_at(end.map_or(rest.len(), |end| end + 1));
        rest = after;
        let words: Vec<&str> = sentence.iter().map(|(_, word)| *word).collect();
        let is_question = words.last().is_some_and(|word| ends_with(word, &['?']));
        if words.len() > 1 && !is_question && QUESTION_WORDS.contains(&words[0].trim_start_matches(AROUND_WORDS)) {
            wrong.push((sentence[0].0, words.join(" ")));
        }
    }
    wrong
}

fn ends_with(word: &str, marks: &[char]) -> bool {
    word.trim_end_matches(AROUND_WORDS).ends_with(marks)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes "What" for each `~`, so that this file passes its own check.
    fn found(texts: &[Vec<Line>]) -> Vec<Line> {
        let replace = |from: &str, to: &str, lines: &[Line]| -> Vec<Line> {
            let lines = lines.iter().map(|(number, line)| (*number, line.replace(from, to)));
            lines.collect()
        };
        let sentences = texts
            .iter()
            .flat_map(|text| sentences_without_subject(&replace("~", "What", text)));
        replace("What", "~", &sentences.collect::<Vec<_>>())
    }

    fn found_in_markdown(text: &str) -> Vec<Line> {
        found(&[numbered(1, text)])
    }

    #[test]
    fn statements_that_start_with_a_question_word_are_found() {
        for (text, line, sentence) in [
            ("~ it leaves\nsays why.", 1, "~ it leaves says why."),
            ("It ends. ~ it\nleaves says why. More.", 1, "~ it leaves says why."),
            ("- **First.**\n- **~ is left** stays.", 2, "**~ is left** stays."),
            ("| a | It ends. ~ is left stays. |", 1, "~ is left stays."),
            ("It ends\n\n~ runs", 3, "~ runs"),
            ("<!-- note -->\n\n~ runs", 3, "~ runs"),
        ] {
            assert_eq!(found_in_markdown(text), [(line, sentence.to_owned())], "{text}");
        }
    }

    #[test]
    fn questions_headings_code_and_generated_tables_pass() {
        for text in [
            "~ if a disk\nis full? Nothing.",
            "(~ if `a.b`, e.g. on ext4, is full?)",
            "Somebody asks \"~ now?\" and goes. Then ~ follows.",
            "~",
            "## ~ it does\ntext",
            "| ~ it does | text |",
            "```\n~ it does.\n```",
            "<!-- values -->\n| ~ it does. |\n<!-- end of values -->",
        ] {
            let found = found_in_markdown(text);
            assert!(found.is_empty(), "{found:?}");
        }
    }

    #[test]
    fn comments_and_strings_of_rust_are_read() {
        let source = r##"
            //! ~ it is.
            fn f<'a>(x: &'a str) { // Fine.
                g('"', '\'', b'/', "~ \"it\" says. //", "a \
                    b. ~ follows.");
                r#"~ a "raw" one says."#; ~ is code
            }
            /// Runs it. ~ remains
            /// is gone.
        "##;
        let expected = [
            (4, "~ \\\"it\\\" says."),
            (5, "~ follows."),
            (6, "~ a \"raw\" one says."),
            (2, "~ it is."),
            (8, "~ remains is gone."),
        ];
        assert_eq!(
            found(&rust_texts(source)),
            expected.map(|(line, text)| (line, text.to_owned()))
        );
    }
}
