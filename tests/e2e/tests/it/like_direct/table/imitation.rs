//! Does the work of the table with the requests that containerd, Docker 29, Helm and update checkers send.

use std::thread;

use anyhow::{Context, Result, ensure};
use e2e::http::{self, Response};
use oci::Digest;
use serde_json::Value;
use testkit::Image;

use super::{Address, Work};

const N_RANGES: usize = 4;
const ACCEPT: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json";

/// A client for one repository.
struct Session<'a> {
    address: &'a Address,
    authorization: Option<String>,
}

/// Returns the digests or the tags that the work has got.
pub(super) fn work(work: Work, address: &Address, image: &Image) -> Result<String> {
    let (session, tag) = (Session::start(address)?, image.tag().as_str());
    match work {
        Work::PullByTag => session.pull(&session.resolve(tag)?, 1),
        Work::PullByDigest => session.pull(image.root().as_str(), 1),
        Work::PullWithAttestation => session.pull_with_attestation(&session.resolve(tag)?),
        Work::HeadAlone => session.resolve(tag),
        Work::ListOfTags => Ok(session.tags()?.join(" ")),
        Work::PullInRanges => session.pull(&session.resolve(tag)?, N_RANGES),
        Work::ChartByVersionRange => {
            let minor = |tag: &String| tag.strip_prefix("1.")?.split('.').next()?.parse::<u32>().ok();
            let highest = session.tags()?.into_iter().max_by_key(minor).context("no version")?;
            Ok(format!("{highest} {}", session.pull(&session.resolve(&highest)?, 1)?))
        }
    }
}

impl<'a> Session<'a> {
    /// Gets a token if the registry asks for one.
    fn start(address: &'a Address) -> Result<Self> {
        let response = http::get(&format!("http://{}/v2/", address.authority))?;
        let realm = response
            .header("WWW-Authenticate")
            .and_then(|challenge| challenge.split('"').nth(1));
        let token = |realm| -> Result<String> {
            let answer = http::get_bytes(&format!("{realm}?scope=repository:{}:pull", address.repository))?;
            Ok(format!(
                "Bearer {}",
                serde_json::from_slice::<Value>(&answer)?["token"]
                    .as_str()
                    .context("no token")?
            ))
        };
        let authorization = realm.map(token).transpose()?;
        Ok(Self { address, authorization })
    }

    fn resolve(&self, tag: &str) -> Result<String> {
        let response = self.request("HEAD", &self.path(&format!("manifests/{tag}")), None)?;
        Ok(response
            .header("Docker-Content-Digest")
            .context("no digest")?
            .to_owned())
    }

    /// Pulls an image, each blob in `n_ranges` ranges at once. Returns the digests of the bytes that have arrived.
    fn pull(&self, digest: &str, n_ranges: usize) -> Result<String> {
        let bytes = self
            .request("GET", &self.path(&format!("manifests/{digest}")), None)?
            .bytes()?;
        let (manifest, mut digests) = (
            serde_json::from_slice::<Value>(&bytes)?,
            vec![Digest::sha256(&bytes).to_string()],
        );
        for (blob, n_ranges) in [(&manifest["config"], 1), (&manifest["layers"][0], n_ranges)] {
            let path = self.path(&format!("blobs/{}", blob["digest"].as_str().context("no digest")?));
            let size = usize::try_from(blob["size"].as_u64().context("no size")?)?;
            digests.push(Digest::sha256(&self.blob(&path, size, n_ranges)?).to_string());
        }
        Ok(digests.join(" "))
    }

    /// Pulls the platform and the attestation of an index, and asks for the attestation's referrers in both ways.
    fn pull_with_attestation(&self, index: &str) -> Result<String> {
        let get = |rest: String| self.request("GET", &self.path(&rest), None);
        let index: Value = serde_json::from_slice(&get(format!("manifests/{index}"))?.bytes()?)?;
        let [platform, attestation] = [0, 1].map(|number| index["manifests"][number]["digest"].as_str());
        let (platform, attestation) = platform.zip(attestation).context("no attestation")?;
        let digests = format!("{} {}", self.pull(platform, 1)?, self.pull(attestation, 1)?);
        for rest in [
            format!("referrers/{attestation}"),
            format!("manifests/{}", attestation.replace(':', "-")),
        ] {
            match get(rest) {
                Ok(_) => break,
                Err(error) if error.to_string().ends_with(": 404") => {}
                Err(error) => return Err(error),
            }
        }
        Ok(digests)
    }

    fn blob(&self, path: &str, size: usize, n_ranges: usize) -> Result<Vec<u8>> {
        let part = |number: usize| -> Result<Vec<u8>> {
            let (start, end) = (number * size / n_ranges, (number + 1) * size / n_ranges);
            let range = (n_ranges > 1).then(|| format!("bytes={start}-{}", end - 1));
            let response = self.request("GET", path, range.as_deref())?;
            let is_whole = response.status == 200;
            let bytes = response.bytes()?;
            Ok(if is_whole {
                bytes.get(start..end).context("too short")?.to_vec()
            } else {
                bytes
            })
        };
        thread::scope(|scope| {
            let parts: Vec<_> = (0..n_ranges).map(|number| scope.spawn(move || part(number))).collect();
            let parts: Result<Vec<_>> = parts.into_iter().map(|part| part.join().unwrap()).collect();
            Ok(parts?.concat())
        })
    }

    /// Follows the links through pages of two tags.
    fn tags(&self) -> Result<Vec<String>> {
        let (mut tags, mut next) = (Vec::new(), Some(self.path("tags/list?n=2")));
        while let Some(path) = next {
            let response = self.request("GET", &path, None)?;
            next = response
                .header("Link")
                .and_then(|link| link.split(['<', '>']).nth(1))
                .map(str::to_owned);
            let page: Value = serde_json::from_slice(&response.bytes()?)?;
            tags.extend(serde_json::from_value::<Vec<String>>(page["tags"].clone())?);
        }
        Ok(tags)
    }

    fn path(&self, rest: &str) -> String {
        let separator = if rest.contains('?') { '&' } else { '?' };
        let ns = self.address.mirror_of.map(|host| format!("{separator}ns={host}"));
        format!("/v2/{}/{rest}{}", self.address.repository, ns.unwrap_or_default())
    }

    /// Follows a redirect, without the token.
    fn request(&self, method: &str, path: &str, range: Option<&str>) -> Result<Response> {
        let plain: Vec<_> = range
            .map(|range| ("Range", range))
            .into_iter()
            .chain([("Accept", ACCEPT)])
            .collect();
        let authorization = self.authorization.as_deref().map(|token| ("Authorization", token));
        let headers = [plain.as_slice(), authorization.as_slice()].concat();
        let mut response = http::request(method, &format!("http://{}{path}", self.address.authority), &headers)?;
        if let Some(location) = response.header("Location") {
            response = http::request(method, location, &plain)?;
        }
        ensure!(response.status < 300, "{method} {path}: {}", response.status);
        Ok(response)
    }
}
