//! A private image in the cache, and a client without access that keeps asking for it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::{http, wait};
use proto::v1::{Credential, GrantRequest};

use crate::configuration::{PRIVATE_HOST, PROXY_PORT, SHARED_PORT};
use crate::control;
use crate::history::Recorder;
use crate::site::Site;
use crate::source::LOGIN;

const REPOSITORY: &str = "team/secret";
/// The header for [`LOGIN`], and one with a wrong password.
const RIGHT_LOGIN: &str = "Basic dXNlcjpyaWdodA==";
const WRONG_LOGIN: &str = "Basic dXNlcjp3cm9uZw==";
/// Timeout for a new cluster to reach its feature level.
const DEADLINE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(300);

/// The paths of the image's manifest and layer.
pub(crate) struct PrivateImage([String; 2]);

impl PrivateImage {
    /// Gives a namespace access to the image, and caches it with that namespace's login.
    pub(crate) fn cache(site: &Site) -> Result<Self> {
        let image = testkit::image(REPOSITORY).random_layer(20_000, u64::MAX).build();
        site.source.private.push(&image);
        let credential = Credential {
            username: LOGIN.0.to_owned(),
            password: LOGIN.1.to_owned(),
            origin: "team/login".to_owned(),
        };
        let request = GrantRequest {
            namespace: "team".to_owned(),
            reference: format!("{PRIVATE_HOST}/{REPOSITORY}:{}", image.tag()),
            credentials: vec![credential],
        };
        let paths = [
            format!("manifests/{}", image.tag()),
            format!("blobs/{}", image.largest_blob().0),
        ];
        wait::until(DEADLINE, "the private image to be served with its login", || {
            control::grant(&site.nodes[0].host, &site.controller, request.clone())?;
            for path in &paths {
                ensure!(
                    site.proxy.enter(|| is_served(&mirror_url(path), Some(RIGHT_LOGIN)))?,
                    "{path} is refused"
                );
            }
            Ok(Some(()))
        })?;
        Ok(Self(paths))
    }

    /// Requests the image without access on this thread until `ended` is set, and records each success.
    pub(crate) fn request_until(&self, site: &Site, recorder: &Recorder, ended: &AtomicBool) -> Result<()> {
        site.proxy.move_this_thread()?;
        let ways = |path: &String| {
            let rewritten = format!("http://127.0.0.1:{PROXY_PORT}/v2/{PRIVATE_HOST}/{REPOSITORY}/{path}");
            [
                (mirror_url(path), None),
                (mirror_url(path), Some(WRONG_LOGIN)),
                (rewritten, None),
            ]
        };
        let requests = self.0.iter().flat_map(ways).cycle();
        let at_shared_ports = self.0.iter().flat_map(|path| {
            let addresses = site.nodes.iter().map(|node| node.host.address);
            addresses
                .map(move |address| format!("http://{address}:{SHARED_PORT}/v2/{PRIVATE_HOST}/{REPOSITORY}/{path}"))
        });
        for ((url, login), shared_url) in requests
            .zip(at_shared_ports.cycle())
            .take_while(|_| !ended.load(Ordering::Relaxed))
        {
            if http::get_bytes_within(INTERVAL, &shared_url).is_ok() {
                recorder.history().leaks.push((recorder.now(), shared_url));
            }
            if is_served(&url, login) {
                recorder.history().leaks.push((recorder.now(), url));
            }
            sleep(INTERVAL);
        }
        Ok(())
    }
}

fn mirror_url(path: &str) -> String {
    format!("http://127.0.0.1:{PROXY_PORT}/v2/{REPOSITORY}/{path}?ns={PRIVATE_HOST}")
}

fn is_served(url: &str, login: Option<&str>) -> bool {
    let headers = Vec::from_iter(login.map(|login| ("Authorization", login)));
    http::request("GET", url, &headers).is_ok_and(|response| response.status == 200 && response.bytes().is_ok())
}
