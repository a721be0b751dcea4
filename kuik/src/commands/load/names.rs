//! Decides under which names the images of an archive are loaded. Pure.

use std::collections::{BTreeMap, BTreeSet};

use admin_commands::parse_name;
use oci::{Digest, ImageReference, rewritten};
use reports::proxy_name::without_proxy;
use reports::text::short_digest;
use transfer::Listed;

/// Number of images that an error lists.
const LISTED_MAX: usize = 10;

/// A value of `--name`.
#[derive(Clone, Debug)]
pub(crate) enum Naming {
    /// `IMAGE`: the name of the archive's only image.
    Only(ImageReference),
    /// `sha256:HEX=IMAGE`: the name of the image whose digest begins like this.
    ByDigest(String, ImageReference),
    /// `OLD=NEW`: replaces a name, or its registry, folder or repository.
    ByName(String, String),
}

/// An image with its name, or with a label for messages and the reason why it cannot be loaded.
pub(super) type Named<'archive> = (&'archive Listed, Result<ImageReference, (String, String)>);

impl Naming {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let Some((old, new)) = text.split_once('=') else {
            return parse_name(text).map(Self::Only);
        };
        let [old, new] = [old, new].map(|name| name.trim().trim_end_matches(['*', '/']));
        match old.strip_prefix("sha256:") {
            Some(hex) if !hex.is_empty() => Ok(Self::ByDigest(old.to_owned(), parse_name(new)?)),
            _ if old.is_empty() || new.is_empty() => Err("write OLD=NEW, such as localhost=builds.internal".to_owned()),
            _ => Ok(Self::ByName(old.to_owned(), new.to_owned())),
        }
    }

    /// Returns the new name of an image, if this value applies to it.
    fn apply(&self, listed: &Listed) -> Option<Result<ImageReference, String>> {
        match self {
            Self::Only(name) => Some(Ok(name.clone())),
            Self::ByDigest(start, name) => digest_of(listed)?.as_str().starts_with(start).then(|| Ok(name.clone())),
            Self::ByName(old, new) => {
                let name = listed.name.as_ref()?.canonical();
                let forms =
                    ["", "docker.io/", "docker.io/library/"].map(|prefix| name.strip_prefix(prefix)?.strip_prefix(old));
                // A colon before a slash begins a port, and a registry with a port is another registry.
                let is_tag = |rest: &str| rest.starts_with(':') && !rest.contains('/');
                let rest = forms
                    .into_iter()
                    .flatten()
                    .find(|rest| rest.is_empty() || rest.starts_with(['/', '@']) || is_tag(rest))?;
                if is_tag(rest) && new.rsplit('/').next().is_some_and(|last| last.contains(':')) {
                    return Some(Err(format!("{new} has a tag, so write --name {old}{rest}={new}")));
                }
                let renamed = format!("{new}{rest}");
                Some(parse_name(&renamed).map_err(|why| format!("--name {old}={new} gives {renamed}: {why}")))
            }
        }
    }
}

/// Returns each image once for each of its names.
///
/// # Errors
/// If a value of `--name` does not fit the archive.
pub(super) fn assign<'archive>(all: &'archive [Listed], namings: &[Naming]) -> Result<Vec<Named<'archive>>, String> {
    let has_one_image = all.iter().all(|other| digest_of(other) == digest_of(&all[0]));
    for naming in namings {
        let why = match naming {
            Naming::Only(_) if !has_one_image => "--name IMAGE needs an archive with one image".to_owned(),
            Naming::ByDigest(old, _) | Naming::ByName(old, _)
                if all.iter().all(|listed| naming.apply(listed).is_none()) =>
            {
                format!("no image in the archive matches {old}")
            }
            _ => continue,
        };
        return Err(format!(
            "{why}: write --name OLD=NEW, where OLD is one of {}",
            choices(all)
        ));
    }
    let mut digests = BTreeMap::<_, BTreeSet<_>>::new();
    for listed in all {
        digests.entry(&listed.name).or_default().insert(digest_of(listed));
    }
    let needs_name = |listed: &Listed| listed.name.is_none() || digests[&listed.name].len() > 1;
    let needing_names = BTreeSet::from_iter(all.iter().filter(|listed| needs_name(listed)).map(digest_of));
    let (mut named, mut seen) = (Vec::new(), BTreeSet::new());
    for (number, listed) in (1..).zip(all) {
        // A digest stands for the entries that need another name, if it has any. The image's other names stay.
        let stays = !needs_name(listed) && needing_names.contains(&digest_of(listed));
        let is_by_digest = |naming: &Naming| matches!(naming, Naming::ByDigest(..));
        let has_own_name = !stays
            && namings
                .iter()
                .any(|naming| is_by_digest(naming) && naming.apply(listed).is_some());
        let applying = namings.iter().filter(|naming| is_by_digest(naming) == has_own_name);
        let mut names = applying
            .filter_map(|naming| naming.apply(listed))
            .collect::<Result<Vec<_>, _>>()?;
        if names.is_empty() {
            names.extend(listed.name.clone());
        }
        if names.is_empty() {
            named.push((
                listed,
                Err((format!("image {number}"), why_unnamed(listed, has_one_image))),
            ));
        }
        let names = names.into_iter().map(|name| usable(name, listed));
        named.extend(
            names
                .filter(|name| seen.insert((name.canonical(), digest_of(listed))))
                .map(|name| (listed, Ok(name))),
        );
    }
    Ok(refuse_unusable(named))
}

/// A name with both a tag and the image's digest serves pods that use either, so it needs only the tag.
fn usable(name: ImageReference, listed: &Listed) -> ImageReference {
    let is_redundant = name.tag.is_some() && name.digest.as_ref() == digest_of(listed);
    let digest = if is_redundant { None } else { name.digest.clone() };
    without_proxy(ImageReference { digest, ..name }, &[])
}

/// Refuses the names that several images have, because the order of the images would decide, and the names that pods cannot
/// pull.
fn refuse_unusable(named: Vec<Named<'_>>) -> Vec<Named<'_>> {
    let mut n_images = BTreeMap::<String, usize>::new();
    for (listed, name) in &named {
        if let (Ok(name), Ok(_)) = (name, &listed.digest) {
            *n_images.entry(name.canonical()).or_default() += 1;
        }
    }
    let check = |listed: &Listed, name: ImageReference| {
        let host = &name.repository.host;
        let why = match digest_of(listed) {
            _ if rewritten::is_on_node(host.host()) => {
                let old = listed.name.as_ref().filter(|own| own.repository.host == *host);
                let flag = old.map_or("another registry in --name".to_owned(), |_| {
                    format!("--name {host}=builds.internal")
                });
                format!("pods cannot pull images of {host} through kuik: rename it, as with {flag}")
            }
            Some(digest) if n_images.get(&name.canonical()) > Some(&1) => format!(
                "the input has several images with this name: give all but one another name, as with --name {}=IMAGE",
                short_digest(digest.as_str())
            ),
            _ => return Ok(name),
        };
        Err((name.canonical(), why))
    };
    let checked = |(listed, name): Named<'_>| name.and_then(|name| check(listed, name));
    named.into_iter().map(|entry| (entry.0, checked(entry))).collect()
}

fn why_unnamed(listed: &Listed, is_only_image: bool) -> String {
    let digest = match &listed.digest {
        Ok(digest) => short_digest(digest.as_str()),
        Err(error) => return error.to_string(),
    };
    let has = listed.tag().map_or("no full name".to_owned(), |tag| {
        format!("only the tag {tag}, and no full name,")
    });
    let old = if is_only_image {
        String::new()
    } else {
        format!("{digest}=")
    };
    format!("the archive has {has} for it: add --name {old}IMAGE")
}

/// Lists the values for `OLD`.
fn choices(all: &[Listed]) -> String {
    let choice = |listed: &Listed| {
        let digest = digest_of(listed).map(|digest| short_digest(digest.as_str()));
        match (&listed.name, listed.tag()) {
            (Some(name), _) => Some(name.canonical()),
            (None, Some(tag)) => Some(format!("{} (tag {tag})", digest?)),
            (None, None) => digest.map(str::to_owned),
        }
    };
    let more = if all.len() > LISTED_MAX { ", ..." } else { "" };
    Vec::from_iter(all.iter().filter_map(choice).take(LISTED_MAX)).join(", ") + more
}

fn digest_of(listed: &Listed) -> Option<&Digest> {
    listed.digest.as_ref().ok()
}
