//! Compares the facts of a release with the current facts.

use super::fact::{self, EXHAUSTIVE, FIELD, Fact, Facts, REQUIRED, UNIT, VARIANT};

/// Describes each change that can keep a caller of the release from compiling.
pub(super) fn of_callers<'a>(released: &'a Facts, current: &'a Facts) -> impl Iterator<Item = String> {
    let losses = released
        .difference(current)
        .filter_map(|old| loss(old, released, current));
    losses.chain(current.difference(released).filter_map(|new| demand(new, released)))
}

/// Describes each new struct or enum that could not grow after its release.
pub(super) fn of_future_callers<'a>(released: &'a Facts, current: &'a Facts) -> impl Iterator<Item = String> {
    let is_type = |fact: &&Fact| matches!(fact.kind(), "struct" | "enum");
    let new_types = current
        .iter()
        .filter(is_type)
        .filter(|fact| !fact::has(released, &fact.path));
    new_types
        .filter(|fact| current.contains(&Fact::new(&fact.path, EXHAUSTIVE)))
        .map(|fact| format!("{} is new: make it private, or #[non_exhaustive]", fact.path))
}

/// Describes the loss of a released fact. Returns `None` if no caller suffers, or if another problem says it all.
fn loss(old: &Fact, released: &Facts, current: &Facts) -> Option<String> {
    let Fact { path, statement } = old;
    if !fact::has(current, path) {
        let is_parent_gone = fact::has(released, old.parent()) && !fact::has(current, old.parent());
        return (!is_parent_gone).then(|| format!("{path} is gone: keep it, with `pub use` if it has moved"));
    }
    let has_fields = || current.iter().any(|new| new.parent() == path && new.kind() == FIELD);
    if statement == REQUIRED || (statement == UNIT && has_fields()) {
        return None;
    }
    if statement == EXHAUSTIVE {
        return Some(format!(
            "{path} has gained a private field or #[non_exhaustive], which breaks literals and matches"
        ));
    }
    let successor = fact::about(current, path).find(|new| new.kind() == old.kind() && !released.contains(new));
    Some(match successor {
        Some(new) => format!("{path} was `{statement}`, and is `{}`", new.statement),
        None => format!("{path} has lost `{statement}`"),
    })
}

/// Describes a new fact that callers would have to adapt to. Returns `None` for a harmless addition.
fn demand(new: &Fact, released: &Facts) -> Option<String> {
    let path = &new.path;
    if new.statement == REQUIRED && fact::has(released, new.parent()) {
        return Some(format!(
            "{path} is newly required by a released trait: give it a default"
        ));
    }
    let is_new_member = matches!(new.kind(), FIELD | VARIANT) && !is_released_member(new, released);
    let is_listed_by_callers = released.contains(&Fact::new(new.parent(), EXHAUSTIVE));
    (is_new_member && is_listed_by_callers).then(|| {
        format!(
            "{path} is a new {} of a released type: put it into a new type",
            new.kind()
        )
    })
}

/// A method may have the name of a new field, so the path alone does not tell.
fn is_released_member(member: &Fact, released: &Facts) -> bool {
    fact::about(released, &member.path).any(|old| old.kind() == member.kind())
}
