//! Access rules: the repositories that are private whatever their source says, the namespaces that may use them without
//! a pull secret, and the cloud that issues their credentials (ADR 36).
//!
//! Cache nodes and controllers read the same rules, and decide with [`AccessRules::rule_for`]. A mistake in a rule
//! prevents no start, and never gives a namespace access.

use oci::{ImagePattern, Repository, SourceHost, Tag};
use serde::Deserialize;

use crate::cloud::Cloud;

/// Maximum number of rules. Each request tries them in order.
const RULES_MAX: usize = 1000;
/// Stands for every tag. No accepted pattern has an upper-case letter, so only a `*` matches it.
const ANY_TAG: &str = "X";

/// A rule as it is written in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WrittenAccessRule {
    /// The repositories that the rule makes private, such as `registry.corp/team/*`.
    repositories: String,
    /// The namespaces that may use these repositories without a pull secret. `*` matches any characters.
    namespaces: Vec<String>,
    /// The accounts that may pull these repositories from the shared port. Default: none.
    #[serde(default)]
    accounts: Vec<String>,
    /// The cloud from which the cache gets its tokens for these repositories: `aws`, `gcp` or `azure`.
    credentials: Option<String>,
}

/// The rules of a configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessRules {
    rules: Vec<AccessRule>,
    problems: Vec<String>,
    /// Whether it is unknown which repositories a rule was meant for.
    has_gap: bool,
}

/// The access to the repositories that match a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRule {
    repositories: ImagePattern,
    namespaces: Vec<String>,
    accounts: Vec<String>,
    /// The only host that gets tokens, and the cloud that issues them.
    credentials: Option<(SourceHost, Cloud)>,
}

impl AccessRules {
    /// Checks the rules. A rule with a mistake keeps its repositories private, but has no namespace and no credentials.
    /// If its pattern is invalid, the later rules lose their namespaces too: they may match what it was meant to match.
    pub fn new(written: &[WrittenAccessRule]) -> Self {
        let (mut rules, mut problems) = (Vec::new(), Vec::new());
        let mut is_order_known = true;
        for (number, rule) in (1..).zip(written.iter().take(RULES_MAX)) {
            let Some(repositories) = rule.pattern() else {
                problems.push(format!(
                    "access rule {number} and the rules after it admit no namespace: write its repositories like \
                     registry.corp/team/*, in lower case and without a tag, **/ or a final .*"
                ));
                is_order_known = false;
                continue;
            };
            let checked = rule.check();
            let is_valid = is_order_known && checked.is_ok();
            let (namespaces, credentials) = checked.unwrap_or_else(|mistake| {
                problems.push(format!("access rule {number} admits no namespace: {mistake}"));
                (Vec::new(), None)
            });
            rules.push(AccessRule {
                repositories,
                namespaces: if is_order_known { namespaces } else { Vec::new() },
                accounts: if is_valid { rule.accounts.clone() } else { Vec::new() },
                credentials,
            });
        }
        if written.len() > RULES_MAX {
            problems.push(format!("only the first {RULES_MAX} access rules are used"));
        }
        let has_gap = !is_order_known || written.len() > RULES_MAX;
        Self {
            rules,
            problems,
            has_gap,
        }
    }

    /// Whether a rule is left out, so that any repository may have been meant to be private.
    pub fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// Whether there is no rule.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the first rule that matches `repository`. The repository is private if there is one.
    pub fn rule_for(&self, repository: &Repository) -> Option<&AccessRule> {
        if self.is_empty() {
            return None;
        }
        let tag: Tag = ANY_TAG.parse().expect("a valid tag");
        let mut rules = self.rules.iter();
        rules.find(|rule| rule.repositories.matches(repository, &tag))
    }

    /// Whether `namespace` may use `repository` without a grant.
    pub fn admit(&self, namespace: &str, repository: &Repository) -> bool {
        self.rule_for(repository).is_some_and(|rule| rule.admits(namespace))
    }

    /// Returns the registry whose token is sent for `repository`, as its rule names it, and the cloud that issues it.
    pub fn credentials_for(&self, repository: &Repository) -> Option<&(SourceHost, Cloud)> {
        let credentials = self.rule_for(repository)?.credentials.as_ref();
        // A pattern for `reg.corp-5000` also matches the other host `reg.corp:5000`.
        credentials.filter(|(host, _)| *host == without_https_port(&repository.host))
    }

    /// Returns all registries that need a token.
    pub fn cloud_registries(&self) -> impl Iterator<Item = &(SourceHost, Cloud)> {
        self.rules.iter().filter_map(|rule| rule.credentials.as_ref())
    }

    /// Returns one line for each mistake. The lines name no repository.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// Returns the change to the chart's values that would admit `namespace` to `repository`. `None` if it is admitted
    /// already, or if no rule matches and the registry is not a cloud's.
    pub fn advice(&self, namespace: &str, repository: &Repository) -> Option<String> {
        if let Some(rule) = self.rule_for(repository) {
            let pattern = &rule.repositories;
            let advice = if self.problems.is_empty() {
                format!("add '{namespace}' to the namespaces of the rule for '{pattern}' in access.rules")
            } else {
                format!("correct access.rules, whose rule for '{pattern}' must name '{namespace}'")
            };
            return (!rule.admits(namespace)).then_some(advice);
        }
        if self.has_gap {
            return Some("correct access.rules, which has an invalid pattern".to_owned());
        }
        let (cloud, host) = (Cloud::of(&repository.host)?, without_https_port(&repository.host));
        // All of Google's customers share its hosts. The first part of a name is the project.
        let pattern = match (cloud, repository.name.as_str().split_once('/')) {
            (Cloud::Gcp, Some((project, _))) => format!("{host}/{project}/*"),
            (Cloud::Gcp, None) => return None,
            (Cloud::Aws | Cloud::Azure, _) => format!("{host}/*"),
        };
        let rule = format!("{{repositories: '{pattern}', namespaces: ['{namespace}'], credentials: {cloud}}}");
        Some(format!("add to access.rules: {rule}"))
    }
}

impl AccessRule {
    /// Whether the rule names any namespace.
    pub fn admits_any(&self) -> bool {
        !self.namespaces.is_empty()
    }

    /// Returns the accounts of the shared port that the rule names.
    pub fn accounts(&self) -> &[String] {
        &self.accounts
    }

    /// Whether the rule names `namespace`.
    pub fn admits(&self, namespace: &str) -> bool {
        self.namespaces.iter().any(|glob| oci::matches_glob(glob, namespace))
    }
}

/// The namespaces and the credentials of a rule.
type Checked = (Vec<String>, Option<(SourceHost, Cloud)>);

impl WrittenAccessRule {
    /// Returns the pattern, if it selects whole repositories.
    fn pattern(&self) -> Option<ImagePattern> {
        let text = self.repositories.as_str();
        let has_no_tag = text == "*" || text.split_once('/').is_some_and(|(_, path)| !path.contains(':'));
        let is_plain = !text.contains(|c: char| c.is_ascii_uppercase() || c.is_whitespace());
        // These are valid globs, but their authors have a shell or a regular expression in mind, and mean more.
        let is_misleading = text.contains("**/") || text.contains("/.*") || text.ends_with(".*");
        let names_repository = !text.ends_with('/');
        text.parse()
            .ok()
            .filter(|_| has_no_tag && is_plain && names_repository && !is_misleading)
    }

    fn check(&self) -> Result<Checked, &'static str> {
        let is_possible = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-*".contains(c);
        if !self.namespaces.iter().all(|glob| glob.chars().all(is_possible)) {
            return Err("its namespaces may have only lower-case letters, digits, - and *");
        }
        let Some(name) = &self.credentials else {
            return Ok((self.namespaces.clone(), None));
        };
        let cloud = Cloud::named(name).ok_or("its credentials must be aws, gcp or azure")?;
        let first = self.repositories.split('/').next();
        let host = first.filter(|first| first.contains(['.', ':']));
        let host = host.and_then(|host| host.parse().ok());
        let host = host.ok_or("it has credentials, so its repositories must begin with one host, without a *")?;
        Ok((self.namespaces.clone(), Some((without_https_port(&host), cloud))))
    }
}

fn without_https_port(host: &SourceHost) -> SourceHost {
    let short = host.as_str().strip_suffix(":443");
    short.and_then(|name| name.parse().ok()).unwrap_or_else(|| host.clone())
}

#[cfg(test)]
mod tests;
