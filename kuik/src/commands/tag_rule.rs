//! `kuik tag-rule`: shows the rules for the tags of a repository, and sets their freshness policy and cool-down.

use admin_commands::parse_name;
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::{ImageReference, TagPattern};
use proto::tag_rules::{Edit, WrittenRule};
use reports::ReportError;
use reports::text::{Table, short_digest};
use serde::Serialize;

use super::tags::without_proxy;
use crate::args::QueryArguments;
use crate::target::{query, rule_store};

#[derive(Debug, Args)]
pub(crate) struct TagRuleArguments {
    /// Repository and tags, in which * matches anything, such as 'nginx:1.*'; without a tag, all tags
    #[arg(value_name = "IMAGE", value_parser = tags_of_repository)]
    tags: (ImageReference, TagPattern),
    /// When the tag moves at its registry, keep serving the previous image for this long, such as 24h; 0 for no wait
    #[arg(long, value_name = "DURATION", value_parser = cool_down)]
    cool_down: Option<String>,
    /// When a pull checks the tag at its source registry: always, never, or when the last check has reached an age, as
    /// in 'after: 1h'
    #[arg(long, value_name = "POLICY", value_parser = freshness)]
    freshness: Option<String>,
    /// Remove the cool-down and the freshness policy of this rule; a freeze stays
    #[arg(long, conflicts_with_all = ["cool_down", "freshness"])]
    remove: bool,
    #[command(flatten)]
    query: QueryArguments,
}

/// The rules of a repository. The JSON output has the same fields, which must stay stable.
#[derive(Serialize)]
struct Rules {
    repository: String,
    /// As in a Repository.
    tags: Vec<WrittenRule>,
}

pub(crate) async fn run(arguments: TagRuleArguments) -> Result<Ended, Failure> {
    let output = arguments.query.output;
    query::print(&change(arguments).await.map_err(Failure::failed)?, output)
}

/// Makes the requested change, if any, and returns all rules of the repository.
async fn change(arguments: TagRuleArguments) -> Result<Rules, ReportError> {
    let ((image, pattern), cluster) = (arguments.tags, &arguments.query.cluster);
    let (repository, store) = (
        without_proxy(cluster, image).await?.repository,
        rule_store::of(cluster)?,
    );
    let removed = arguments.remove.then(String::new);
    let edit = Edit {
        cool_down: arguments.cool_down.or_else(|| removed.clone()),
        freshness: arguments.freshness.or(removed),
        ..Edit::of(pattern.clone())
    };
    if edit != Edit::of(pattern.clone()) && !store.edit(&repository, &edit).await? && arguments.remove {
        eprintln!("note: there was no rule for exactly {pattern} to remove");
    }
    Ok(Rules {
        tags: store.rules(&repository).await?,
        repository: repository.to_string(),
    })
}

fn cool_down(text: &str) -> Result<String, String> {
    setting(text, |rule| &mut rule.cool_down)
}

fn freshness(text: &str) -> Result<String, String> {
    setting(text, |rule| &mut rule.freshness)
}

/// Checks the value of a setting. An empty value would remove the setting, and may come from an unset variable.
fn setting(text: &str, field: impl Fn(&mut WrittenRule) -> &mut String) -> Result<String, String> {
    if text.is_empty() {
        return Err("write a value, or use --remove".to_owned());
    }
    let mut rule = WrittenRule {
        pattern: "*".to_owned(),
        ..WrittenRule::default()
    };
    text.clone_into(field(&mut rule));
    rule.parse().map(|_| text.to_owned()).map_err(|error| error.to_string())
}

fn tags_of_repository(text: &str) -> Result<(ImageReference, TagPattern), String> {
    let (name, tags) = text
        .rsplit_once(':')
        .filter(|(_, tags)| !tags.contains('/'))
        .unwrap_or((text, "*"));
    if name.contains(['*', '@']) {
        return Err("write one repository and no digest; only the tag may have a *".to_owned());
    }
    if name.contains('.') && !name.contains('/') {
        return Err(format!(
            "a rule is for one repository, not for a whole registry: write {name}/NAME"
        ));
    }
    Ok((
        parse_name(name)?,
        tags.parse().map_err(|error| format!("{tags:?} {error}"))?,
    ))
}

impl std::fmt::Display for Rules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.tags.is_empty() {
            return writeln!(f, "{} has no rules for its tags", self.repository);
        }
        let mut table = Table::folded(["TAGS", "COOL-DOWN", "FRESHNESS", "FROZEN AT"]);
        for rule in &self.tags {
            let tags = format!("{}:{}", self.repository, rule.pattern);
            let cells = [&tags, &rule.cool_down, &rule.freshness, short_digest(&rule.frozen_at)];
            table.row(cells.map(|cell| if cell.is_empty() { "-" } else { cell }.to_owned()));
        }
        std::fmt::Display::fmt(&table, f)
    }
}
