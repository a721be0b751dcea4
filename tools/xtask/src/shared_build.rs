//! Checks that the programs and the tests can share one build. If a dev-dependency adds a feature to a dependency of the
//! programs, cargo compiles everything above that dependency twice.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::step::{cargo, output};

pub(crate) fn check() -> Result<()> {
    let (of_programs, of_tests) = (packages("normal,build")?, packages("normal,build,dev")?);
    let changed = with_other_features(&of_programs, &of_tests);
    ensure!(
        changed.is_empty(),
        "dev-dependencies add features to {changed:?}: enable these features in normal dependencies"
    );
    Ok(())
}

/// Returns a line `PACKAGE|FEATURES|` for each use of a package.
fn packages(edges: &str) -> Result<String> {
    let mut tree = cargo(&["tree", "--locked", "--workspace", "--edges", edges]);
    tree.args(["--prefix", "none", "--format", "{p}|{f}|"]);
    output(tree)
}

fn with_other_features<'a>(of_programs: &'a str, of_tests: &'a str) -> Vec<&'a str> {
    let parse = |lines: &'a str| -> BTreeSet<(&str, &str)> {
        let fields = |line: &'a str| line.rsplit_once('|')?.0.split_once('|');
        lines.lines().filter_map(fields).collect()
    };
    let (of_programs, of_tests) = (parse(of_programs), parse(of_tests));
    let only_of_tests = of_tests.difference(&of_programs).map(|(package, _)| *package);
    only_of_tests
        .filter(|package| of_programs.iter().any(|(other, _)| other == package))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_may_add_packages_but_no_features() {
        let of_programs = "bytes v1|std|\nsyn v2|full|\n";
        let of_tests = "bytes v1|std| (*)\n\nproptest v1||\nsyn v2|fold,full|\n";
        assert_eq!(with_other_features(of_programs, of_tests), ["syn v2"]);
    }
}
