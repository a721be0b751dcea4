//! Recalled images, and a client that keeps asking for them. Their source still has them, so a fallback would work.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::{http, image, wait};
use testkit::Image;

use crate::configuration::{PROXY_PORT, SHARED_PORT, SOURCE_HOST};
use crate::control;
use crate::history::Recorder;
use crate::site::Site;

/// Timeout for a new cluster to reach its feature level, and for all programs to learn of a recall.
const DEADLINE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(300);

/// An image that is cached, and one that is not. Both stay recalled for the whole run.
pub(crate) struct RecalledImages([Image; 2]);

impl RecalledImages {
    /// Publishes and recalls the images, and waits until they are refused everywhere.
    pub(crate) fn recall(site: &Site) -> Result<Self> {
        let build = |seed| testkit::image(&format!("recalled-{seed}")).random_layer(1000, u64::MAX - seed);
        let images = Self([1, 2].map(|seed| build(seed).index().build()));
        images.0.iter().for_each(|image| site.source.publish_unlisted(image));
        let cached = format!("{SOURCE_HOST}/{}:{}", images.0[0].repository(), images.0[0].tag());
        site.proxy.enter(|| image::digests(&proxy_url(), &cached))??;
        let name = |image: &Image| format!("{SOURCE_HOST}/{}@{}", image.repository(), image.root());
        let names = Vec::from_iter(images.0.iter().map(name));
        wait::until(DEADLINE, "the recalls to be in force", || {
            control::set_recalls(&site.nodes[0].host, &site.controller, names.clone(), Vec::new())?;
            let is_refused = |url: &String| http::get(url).is_ok_and(|response| response.status == 403);
            Ok(site
                .proxy
                .enter(|| images.urls(site).iter().all(is_refused))?
                .then_some(()))
        })?;
        Ok(images)
    }

    /// Requests the images on this thread until `ended` is set, and records each success.
    pub(crate) fn request_until(&self, site: &Site, recorder: &Recorder, ended: &AtomicBool) -> Result<()> {
        site.proxy.move_this_thread()?;
        for url in self.urls(site).iter().cycle() {
            if ended.load(Ordering::Relaxed) {
                break;
            }
            // The proxy needs longer for a fallback.
            if http::get_bytes_within(INTERVAL * 10, url).is_ok() {
                recorder.history().recalled_pulls.push((recorder.now(), url.clone()));
            }
            sleep(INTERVAL / 3);
        }
        Ok(())
    }

    /// Returns the URLs of the tags and of all manifests, at the proxy and at the shared ports.
    fn urls(&self, site: &Site) -> Vec<String> {
        let shared = site
            .nodes
            .iter()
            .map(|node| format!("http://{}:{SHARED_PORT}", node.host.address));
        let bases = Vec::from_iter(shared.chain([proxy_url()]));
        let mut urls = Vec::new();
        for image in &self.0 {
            let digests = image.manifests().keys().map(ToString::to_string);
            for reference in digests.chain([image.tag().to_string()]) {
                let url = |base| format!("{base}/v2/{SOURCE_HOST}/{}/manifests/{reference}", image.repository());
                urls.extend(bases.iter().map(url));
            }
        }
        urls
    }
}

/// Recalls and lifts another digest until `ended` is set, so that the faults hit the list while it changes.
pub(crate) fn change_until(site: &Site, ended: &AtomicBool) -> Result<()> {
    let mut has_changed = false;
    let digest = oci::Digest::sha256(b"recalled for a while").to_string();
    for (number, node) in site.nodes.iter().cycle().enumerate() {
        if ended.load(Ordering::Relaxed) {
            break;
        }
        let (mut put, mut lift) = (vec![digest.clone()], Vec::new());
        if number % 2 == 1 {
            std::mem::swap(&mut put, &mut lift);
        }
        // The node may be down, or lack a quorum.
        has_changed |= control::set_recalls(&node.host, &site.controller, put, lift).is_ok();
        sleep(INTERVAL * 5);
    }
    ensure!(has_changed, "no change of the recalls has succeeded");
    Ok(())
}

fn proxy_url() -> String {
    format!("http://127.0.0.1:{PROXY_PORT}")
}
