//! Records what a load shows about signatures and referrers. Some clients ask for both in every pull, and fail unless they
//! get the content or "not found" (ADR 31).

use futures::future::try_join_all;
use meta::{Command, Lookup, LookupAnswer, PutLookup, ReadError, view};
use oci::{Digest, MediaType, RawManifest};
use serde_json::{Value, json};

use super::{Load, LoadError, Loads, unavailable};
use crate::request::RequestScope;

/// More referrers would not fit into the record of their list.
const REFERRERS_MAX: usize = 200;

impl Loads {
    /// Records each unknown answer as "not found", and adds a referrer to the list of its subject. A signature that is
    /// loaded later is a cached tag, which overrules that answer.
    pub(super) async fn record_lookups(&self, load: &Load) -> Result<(), LoadError> {
        for (raw, references) in &load.manifests {
            let mut puts = self.lookups_of(load, raw, references.subject.as_ref())?;
            if let Some(put) = self.list_of_referrers(load, raw.digest()).await? {
                puts.retain(|other| (&other.manifest, &other.lookup) != (&put.manifest, &put.lookup));
                puts.push(put);
            }
            let puts = puts.into_iter();
            // The cluster rejects answers beyond its limits, and answers about a subject that it lacks.
            try_join_all(puts.map(|put| self.metadata.write(Command::PutLookup(put))))
                .await
                .map_err(unavailable)?;
            self.catch_up().await?;
        }
        Ok(())
    }

    /// Adds the referrers that were loaded before their `subject` to its list. `None` if the list lacks none.
    async fn list_of_referrers(&self, load: &Load, subject: &Digest) -> Result<Option<PutLookup>, LoadError> {
        let (state, repository) = (self.metadata.local(), &load.name.repository);
        let (Some(id), lookup) = (
            view::repository_id(&state, repository)?,
            Lookup::Referrers(String::new()),
        ) else {
            return Ok(None);
        };
        let known = view::lookup(&state, repository, subject, &lookup)?;
        let mut answer = known.clone();
        for digest in view::list_referrers(&state, id, subject, None, REFERRERS_MAX)? {
            if let Ok(found) = self
                .manifests
                .by_digest(repository, &digest, RequestScope::probe())
                .await
            {
                answer = with_referrer(answer.clone(), &found.raw).or(answer);
            }
        }
        Ok((answer != known).then(|| PutLookup {
            repository: repository.clone(),
            manifest: subject.clone(),
            lookup,
            answer,
        }))
    }

    fn lookups_of(
        &self,
        load: &Load,
        raw: &RawManifest,
        subject: Option<&Digest>,
    ) -> Result<Vec<PutLookup>, ReadError> {
        let (state, repository) = (self.metadata.local(), &load.name.repository);
        let put = |manifest: &Digest, lookup, answer| PutLookup {
            repository: repository.clone(),
            manifest: manifest.clone(),
            lookup,
            answer: Some(answer),
        };
        let (all_referrers, mut puts) = (Lookup::Referrers(String::new()), Vec::new());
        let tags = raw.digest().attachment_tags().filter_map(|tag| tag.parse().ok());
        for lookup in tags.map(Lookup::Tag).chain([all_referrers.clone()]) {
            if view::lookup(&state, repository, raw.digest(), &lookup)?.is_none() {
                puts.push(put(raw.digest(), lookup, LookupAnswer::NotFound));
            }
        }
        if let Some(subject) = subject
            && let Some(answer) = with_referrer(view::lookup(&state, repository, subject, &all_referrers)?, raw)
        {
            puts.push(put(subject, all_referrers, answer));
        }
        Ok(puts)
    }
}

/// Returns `None` if the list already has the referrer. Source: distribution-spec "Listing Referrers".
fn with_referrer(known: Option<LookupAnswer>, referrer: &RawManifest) -> Option<LookupAnswer> {
    let known: Value = match known {
        Some(LookupAnswer::Referrers { index, .. }) => serde_json::from_slice(&index).unwrap_or_default(),
        Some(LookupAnswer::NotFound) | None => Value::Null,
    };
    let mut listed = known["manifests"].as_array().cloned().unwrap_or_default();
    if listed.iter().any(|entry| entry["digest"] == referrer.digest().as_str()) {
        return None;
    }
    let (manifest, mut entry) = (
        serde_json::from_slice::<Value>(referrer.bytes()).ok()?,
        referrer.descriptor(),
    );
    let artifact_type = manifest["artifactType"]
        .as_str()
        .or(manifest["config"]["mediaType"].as_str());
    entry.artifact_type = artifact_type.map(str::to_owned);
    entry.annotations = serde_json::from_value(manifest["annotations"].clone()).unwrap_or_default();
    listed.push(json!(entry));
    let index = json!({"schemaVersion": 2, "mediaType": MediaType::OCI_INDEX, "manifests": listed});
    Some(LookupAnswer::Referrers {
        index: index.to_string().into(),
        filtered: false,
    })
}
