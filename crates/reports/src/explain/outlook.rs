//! The outlook of an explained image. Pure.

use std::fmt;

use serde::Serialize;

use super::{BlobExplained, Explanation, PlatformFilter};
use crate::cached_images::CachedImage;
use crate::outlook::{Facts, Outlook, Risk};
use crate::status::Proxies;
use crate::text::OBJECT_STORE;

/// The output of `kuik explain`. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WithOutlook<'explanation> {
    #[serde(flatten)]
    explanation: &'explanation Explanation,
    outlook: Outlook,
    outlook_reason: Option<String>,
    /// Why the outlook may not hold for all pods.
    caveat: Option<String>,
}

impl Explanation {
    /// Adds the outlook, given the image's CachedImage and the proxies.
    pub fn with_outlook(&self, object: Option<&CachedImage>, proxies: Option<&Proxies>) -> WithOutlook<'_> {
        let (outlook, outlook_reason) = self.facts(object, proxies).outlook();
        WithOutlook {
            explanation: self,
            outlook,
            outlook_reason,
            caveat: proxies.and_then(Proxies::caveat),
        }
    }

    pub(crate) fn facts<'object>(
        &self,
        object: Option<&'object CachedImage>,
        proxies: Option<&Proxies>,
    ) -> Facts<'object> {
        let on_nodes = self
            .blobs()
            .filter(|blob| !blob.held_by.iter().any(|name| name == OBJECT_STORE));
        let replicas = on_nodes
            .map(|blob| u32::try_from(blob.held_by.len()).unwrap_or(u32::MAX))
            .min();
        let private = match self.blobs().next() {
            None => object.and_then(CachedImage::replicas),
            Some(_) => None,
        };
        let mut path = object.map_or_else(Vec::new, CachedImage::risks);
        path.extend(proxies.and_then(Proxies::risk));
        path.extend(self.recall.as_deref().and_then(Risk::of_recall));
        Facts {
            is_known: self.is_known(),
            is_complete: self.cached,
            is_lost: !self.cached && !self.unreachable.is_empty(),
            error: object.and_then(CachedImage::error),
            is_outdated: self.source_digest.is_some()
                || object.is_some_and(|object| !object.is_current() && self.private),
            replicas: replicas.or(private.map(|(replicas, _)| replicas)),
            replicas_wanted: self.copies_per_blob.or(private.map(|(_, wanted)| wanted)),
            path,
        }
    }

    /// Returns the risk that only other platforms are cached than the `needed` one.
    pub(crate) fn platform_risk(&self, needed: &PlatformFilter) -> Option<Risk> {
        let cached = self.manifests.iter().filter(|manifest| manifest.cached);
        let platforms: Vec<String> = cached.filter_map(|manifest| manifest.platform.clone()).collect();
        Risk::of_platforms(&platforms, needed)
    }

    /// Returns the blobs of the requested platform. Several manifests may have the same blob.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = &BlobExplained> {
        let manifests = self.manifests.iter().filter(|manifest| manifest.asked);
        manifests.flat_map(|manifest| &manifest.blobs)
    }
}

impl fmt::Display for WithOutlook<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.explanation.fmt(f)?;
        // The explanation already covers what the cache has.
        let warning = match (&self.outlook_reason, &self.caveat) {
            _ if !self.explanation.cached || self.explanation.recall.is_some() => return Ok(()),
            (Some(reason), _) if self.outlook <= Outlook::Older => format!("{}: {reason}", self.outlook.label()),
            (_, Some(caveat)) => caveat.clone(),
            _ => return Ok(()),
        };
        writeln!(f, "\noutlook  in a registry outage: {warning}")
    }
}
