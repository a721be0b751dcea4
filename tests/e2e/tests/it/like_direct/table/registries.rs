//! The registries of the table: imitations with the limits and habits of real registries, and two real servers.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::time::Duration;

use e2e::{Process, Relay, SourceRegistry, http, wait};
use tempfile::TempDir;
use testkit::{Auth, FakeRegistry, Fault, Image, Limits, On, Route, Seen, free_port};
use tokio::runtime::Runtime;

const CDN: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
/// The time without a request after which the cache's background work for an image counts as ended.
const QUIET_FOR: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    /// Tokens, blobs behind redirects, and 100 pulls in six hours, for which `HEAD` does not count.
    DockerHub,
    /// Docker Hub with ten pulls left.
    SpentHub,
    /// Blobs behind redirects, 1,000 requests a second, and pages of tags by opaque tokens; it answers `last=` with 405.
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
    /// The method and the path of each request.
    pub(super) requests: Vec<String>,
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
    pub(super) const IMITATED: [Self; 6] = [
        Self::DockerHub,
        Self::SpentHub,
        Self::Ecr,
        Self::Harbor,
        Self::GitLab,
        Self::Firewall,
    ];

    pub(super) fn host(self) -> &'static str {
        match self {
            Self::DockerHub => "hub.test",
            Self::SpentHub => "spent.test",
            Self::Ecr => "ecr.test",
            Self::Harbor => "harbor.test",
            Self::GitLab => "gitlab.test",
            Self::Firewall => "firewall.test",
            Self::Distribution => "distribution.test",
            Self::Zot => "zot.test",
        }
    }

    fn has_tokens(self) -> bool {
        matches!(self, Self::DockerHub | Self::SpentHub | Self::Harbor | Self::GitLab)
    }

    fn limits(self) -> Limits {
        let mut limits = Limits::default();
        match self {
            Self::DockerHub => limits.pulls = Some(100),
            Self::SpentHub => (limits.pulls, limits.pulls_used) = (Some(100), 90),
            Self::Ecr => limits.requests = Some((1000, Duration::from_secs(1))),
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
            Profile::DockerHub | Profile::SpentHub | Profile::GitLab => builder.auth(tokens).redirect_blobs_to(CDN),
            Profile::Ecr => builder.redirect_blobs_to(CDN).token_pages(),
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
            for digest in image.manifests().keys() {
                self.fake
                    .fault(On::route(Route::Referrers(digest.clone())), Fault::Status(404));
            }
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
                "--all",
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

    /// Waits for the requests that follow a client's work, and returns the counts since `before`.
    pub(super) fn counts_since(&self, image: &Image, before: &Counts) -> Counts {
        let mut now = self.counts(image);
        loop {
            std::thread::sleep(QUIET_FOR);
            let earlier = std::mem::replace(&mut now, self.counts(image));
            if earlier.requests == now.requests {
                break;
            }
        }
        Counts {
            requests: now.requests.split_off(before.requests.len()),
            n_pulls: now.n_pulls - before.n_pulls,
            n_refusals: now.n_refusals - before.n_refusals,
        }
    }

    fn counts(&self, image: &Image) -> Counts {
        let path = format!("/v2/{}/", image.repository());
        let mut seen = self.fake.requests();
        // The challenge of a login is not counted, since each cache node that takes part gets its own.
        let is_challenged =
            |request: &Seen| self.profile.has_tokens() && request.header("authorization".parse().unwrap()).is_none();
        seen.retain(|request| request.target.contains(&path) && !is_challenged(request));
        let line = |request: &Seen| format!("{} {}", request.method, request.target);
        let is_pull = |request: &&Seen| {
            let is_manifest = request.method == "GET" && matches!(request.route, Route::Manifest(_));
            is_manifest && self.profile.limits().pulls.is_some()
        };
        Counts {
            requests: match &self.real {
                Some(real) => real.relay.requests(&path),
                None => seen.iter().map(line).collect(),
            },
            n_pulls: seen.iter().filter(is_pull).count(),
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
