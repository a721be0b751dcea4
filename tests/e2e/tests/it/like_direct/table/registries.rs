//! The registries of the table: imitations with the limits and habits of real registries, and two real servers.

use std::process::Command;
use std::time::Duration;

use e2e::{Process, Relay, SourceRegistry, http, wait};
use tempfile::TempDir;
use testkit::{Auth, FakeRegistry, Fault, Image, Limits, On, Route, free_port};
use tokio::runtime::Runtime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    /// Tokens, blobs behind redirects, and 100 pulls in six hours, for which `HEAD` does not count.
    DockerHub,
    /// Blobs behind redirects, and pages of tags by opaque tokens; it answers `last=` with 405.
    Ecr,
    /// Tokens; a proxy project sends the whole blob whatever range is requested.
    Harbor,
    /// Tokens, blobs behind redirects, and no referrers API.
    GitLab,
    /// A registry behind nginx with `limit_conn` and `limit_req`. The numbers are invented.
    Firewall,
    Distribution,
    Zot,
}

/// What a registry has counted for one repository.
#[derive(Debug)]
pub(super) struct Counts {
    pub(super) n_requests: usize,
    /// The pulls that count against a quota.
    pub(super) n_pulls: usize,
    pub(super) n_refusals: usize,
}

pub(super) struct Registry {
    pub(super) profile: Profile,
    /// The imitation, or the registry from which images are copied to the real server.
    fake: FakeRegistry,
    real: Option<RealServer>,
}

struct RealServer {
    /// Counts the requests.
    relay: Relay,
    authority: String,
    _distribution: Option<SourceRegistry>,
    _zot: Option<(Process, TempDir)>,
}

impl Profile {
    pub(super) const IMITATED: [Self; 5] = [Self::DockerHub, Self::Ecr, Self::Harbor, Self::GitLab, Self::Firewall];

    pub(super) fn host(self) -> &'static str {
        match self {
            Self::DockerHub => "hub.test",
            Self::Ecr => "ecr.test",
            Self::Harbor => "harbor.test",
            Self::GitLab => "gitlab.test",
            Self::Firewall => "firewall.test",
            Self::Distribution => "distribution.test",
            Self::Zot => "zot.test",
        }
    }

    fn limits(self) -> Limits {
        let mut limits = Limits::default();
        match self {
            Self::DockerHub => limits.pulls = Some(100),
            Self::Firewall => (limits.downloads, limits.requests) = (Some(6), Some((100, Duration::from_secs(60)))),
            _ => {}
        }
        limits
    }
}

impl Registry {
    pub(super) fn start(profile: Profile, runtime: &Runtime) -> Self {
        let (builder, tokens) = (FakeRegistry::builder(), Auth::anonymous_tokens());
        let builder = match profile {
            Profile::DockerHub | Profile::GitLab => builder.auth(tokens).redirect_blobs(),
            Profile::Ecr => builder.redirect_blobs().token_pages(),
            Profile::Harbor => builder.auth(tokens),
            Profile::Firewall | Profile::Distribution | Profile::Zot => builder,
        };
        let fake = runtime.block_on(builder.start()).unwrap();
        if profile == Profile::Harbor {
            fake.fault(On::blobs(), Fault::IgnoreRange);
        }
        let real = match profile {
            Profile::Distribution => Some(RealServer::distribution()),
            Profile::Zot => Some(RealServer::zot()),
            _ => None,
        };
        Self { profile, fake, real }
    }

    pub(super) fn authority(&self) -> String {
        let url = self
            .real
            .as_ref()
            .map_or_else(|| self.fake.url(), |real| real.relay.url());
        url.trim_start_matches("http://").to_owned()
    }

    pub(super) fn cdn_url(&self) -> Option<String> {
        self.fake.content_address().map(|address| format!("http://{address}"))
    }

    /// Publishes an image under its own tag and under `more_tags`.
    pub(super) fn publish(&self, image: &Image, more_tags: &[&str]) {
        let repository = image.repository().as_str();
        self.fake.push(image);
        more_tags
            .iter()
            .for_each(|tag| self.fake.tag(repository, tag, image.root()));
        if self.profile == Profile::GitLab {
            self.fake
                .fault(On::route(Route::Referrers(image.root().clone())), Fault::Status(404));
        }
        if let Some(real) = &self.real {
            let mut copy = Command::new("skopeo");
            copy.args([
                "--insecure-policy",
                "sync",
                "--src",
                "docker",
                "--dest",
                "docker",
                "--preserve-digests",
            ])
            .args(["--src-tls-verify=false", "--dest-tls-verify=false"])
            .args([
                format!("{}/{repository}", self.fake.address()),
                format!("{}/team", real.authority),
            ]);
            let output = copy.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    }

    /// Gives the next client the whole limit, and returns the counts so far.
    pub(super) fn begin_counting(&self, image: &Image) -> Counts {
        self.fake.set_limits(self.profile.limits());
        self.counts(image)
    }

    pub(super) fn counts_since(&self, image: &Image, before: &Counts) -> Counts {
        let now = self.counts(image);
        Counts {
            n_requests: now.n_requests - before.n_requests,
            n_pulls: now.n_pulls - before.n_pulls,
            n_refusals: now.n_refusals - before.n_refusals,
        }
    }

    fn counts(&self, image: &Image) -> Counts {
        let path = format!("/v2/{}/", image.repository());
        let lines = match &self.real {
            Some(real) => real.relay.requests(&path),
            None => {
                let requests = self
                    .fake
                    .requests()
                    .into_iter()
                    .filter(|request| request.target.contains(&path));
                requests
                    .map(|request| format!("{} {}", request.method, request.target))
                    .collect()
            }
        };
        Counts {
            n_requests: lines.len(),
            n_pulls: self.fake.n_pulls(),
            n_refusals: self.fake.n_refusals(),
        }
    }
}

impl RealServer {
    fn distribution() -> Self {
        let server = SourceRegistry::start_empty().unwrap();
        Self {
            relay: Relay::start(&server.authority()).unwrap(),
            authority: server.authority(),
            _distribution: Some(server),
            _zot: None,
        }
    }

    fn zot() -> Self {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
        let config = serde_json::json!({
            "storage": { "rootDirectory": directory.path().join("storage") },
            "http": { "address": "127.0.0.1", "port": port.to_string() },
            "log": { "level": "error" },
        });
        let (file, authority) = (directory.path().join("zot.json"), format!("127.0.0.1:{port}"));
        std::fs::write(&file, config.to_string()).unwrap();
        let mut command = Command::new(testkit::installed("KUIK_ZOT"));
        let process = Process::start(command.arg("serve").arg(&file), &file.with_extension("log")).unwrap();
        let is_up = || Ok(http::get(&format!("http://{authority}/v2/")).ok().map(drop));
        wait::until(Duration::from_secs(30), "zot", is_up).unwrap();
        Self {
            relay: Relay::start(&authority).unwrap(),
            authority,
            _distribution: None,
            _zot: Some((process, directory)),
        }
    }
}
