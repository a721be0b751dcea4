//! Checks that the links of the Markdown pages lead to files and headings, and that the pages which code and chart name exist.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::workspace::workspace_root;

/// Runs the check on the files that git knows.
///
/// # Errors
/// Names all broken links.
pub(crate) fn check() -> Result<()> {
    let root = workspace_root();
    let arguments = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let listed = Command::new("git")
        .args(arguments)
        .current_dir(root)
        .output()
        .context("start git")?;
    ensure!(listed.status.success(), "git cannot list the files");
    let mut broken = Vec::new();
    for name in String::from_utf8_lossy(&listed.stdout).split_terminator('\0') {
        let file = root.join(name);
        // It may be deleted, or binary.
        let Ok(text) = std::fs::read_to_string(&file) else {
            continue;
        };
        let targets: Vec<&str> = if name.ends_with(".md") {
            links(&text).filter(|link| !leads_somewhere(&file, link)).collect()
        } else {
            named_pages(&text).filter(|page| !root.join(page).exists()).collect()
        };
        broken.extend(targets.iter().map(|target| format!("{name}: {target} does not exist")));
    }
    if !broken.is_empty() {
        bail!("\n    {}", broken.join("\n    "));
    }
    Ok(())
}

/// Returns the relative links of a page.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let targets = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://"))
}

fn named_pages(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c));
    let words = words.map(|word| word.trim_end_matches('.'));
    words.filter(|word| word.starts_with("docs/") && word.ends_with(".md"))
}

fn leads_somewhere(page: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match path {
        "" => page.to_owned(),
        path => page.with_file_name(path),
    };
    match anchor {
        "" => target.exists(),
        anchor => std::fs::read_to_string(target).is_ok_and(|text| anchors(&text).any(|found| found == anchor)),
    }
}

/// Returns the anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    page.lines().filter(|line| line.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_needs_its_file_and_its_heading() {
        let directory = tempfile::tempdir().unwrap();
        let page = directory.path().join("a.md");
        let text = "# Use `kuik up`, locally\n[1](a.md) [2](#use-kuik-up-locally) [3](b.md) [4](a.md#use) [5](https://a.test/b.md)";
        std::fs::write(&page, text).unwrap();

        let broken: Vec<&str> = links(text).filter(|link| !leads_somewhere(&page, link)).collect();

        assert_eq!(broken, ["b.md", "a.md#use"]);
    }

    #[test]
    fn pages_are_found_in_messages() {
        let found: Vec<&str> = named_pages("stop it (docs/index.md), or see docs/reference/cli.md.").collect();
        assert_eq!(found, ["docs/index.md", "docs/reference/cli.md"]);
    }
}
