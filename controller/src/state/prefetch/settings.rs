//! Parses the specification of a Prefetch, and fills in its defaults.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use daemon::runtime::one_line;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use proto::units::parse_go_duration;

use crate::crd::{PrefetchSpec, Problem, WorkloadSelector};
use crate::image::Image;
use crate::kubernetes::labels;

const REFRESH_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// More frequent checks would only burden the source registries.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(30);
/// By default, a kubelet begins to remove unused images at 85 % and stops at 80 %. Below that, it never removes what a
/// Prefetch would pull again.
const MAX_DISK_PERCENT: u8 = 75;

/// A valid specification.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Settings {
    /// The listed images, with their spellings. An image may be listed in several spellings.
    pub(crate) images: Vec<(Image, String)>,
    pub(crate) workloads: Option<WorkloadSelector>,
    pub(crate) node_selector: Option<LabelSelector>,
    /// `None` if nodes keep the image that they have for a tag.
    pub(crate) refresh_interval: Option<Duration>,
    /// `None` if the number grows with the progress.
    pub(crate) nodes_at_once: Option<usize>,
    pub(crate) max_disk_percent: u8,
    pub(crate) is_paused: bool,
}

impl Settings {
    /// Whether a node that matches counts, given whether its proxy is ready; `None` if it has no proxy. Without a
    /// selector, nodes without a proxy do not count, such as virtual nodes.
    pub(crate) fn admits_node(&self, is_proxy_ready: Option<bool>) -> bool {
        self.node_selector.is_some() || is_proxy_ready.is_some()
    }

    /// # Errors
    /// All invalid fields.
    pub(crate) fn parse(spec: &PrefetchSpec, proxy_port: u16) -> Result<Self, Vec<Problem>> {
        let (mut images, mut problems, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (at, written) in spec
            .images
            .iter()
            .enumerate()
            .filter(|(_, written)| seen.insert(*written))
        {
            match parse_image(written, proxy_port) {
                Ok(image) => images.push((image, written.clone())),
                Err(why) => problems.push(Problem::new(&format!("images[{at}]"), written, &why)),
            }
        }
        // The schema has this rule too, but only from Kubernetes 1.25 on.
        if spec.images.is_empty() && spec.workloads.is_none() {
            problems.push(Problem::new("images", "", "needs an image, unless workloads is set"));
        }
        let of_workloads = spec
            .workloads
            .as_ref()
            .and_then(|workloads| workloads.selector.as_ref());
        for (field, selector) in [
            ("workloads.selector", of_workloads),
            ("nodeSelector", spec.node_selector.as_ref()),
        ] {
            problems.extend(
                selector
                    .into_iter()
                    .flat_map(|selector| labels::problems(field, selector)),
            );
        }
        let refresh_interval = spec
            .refresh_interval
            .as_deref()
            .map_or(Ok(Some(REFRESH_INTERVAL)), parse_interval);
        let refresh_interval = refresh_interval
            .map_err(|problem| problems.push(problem))
            .unwrap_or_default();
        if !problems.is_empty() {
            return Err(problems);
        }
        // The schema limits both numbers.
        Ok(Self {
            images,
            workloads: spec.workloads.clone(),
            node_selector: spec.node_selector.clone(),
            refresh_interval,
            nodes_at_once: spec.nodes_at_once.and_then(|n| n.try_into().ok()),
            max_disk_percent: spec
                .max_disk_percent
                .and_then(|n| n.try_into().ok())
                .unwrap_or(MAX_DISK_PERCENT),
            is_paused: spec.paused == Some(true),
        })
    }
}

/// Returns the listed images that are valid, even if the rest of the specification is not.
pub(super) fn valid_images(spec: &PrefetchSpec, proxy_port: u16) -> impl Iterator<Item = Image> {
    spec.images
        .iter()
        .filter_map(move |written| parse_image(written, proxy_port).ok())
}

fn parse_image(written: &str, proxy_port: u16) -> Result<Image, String> {
    let cause = |error: &dyn Error| error.source().map_or_else(|| error.to_string(), one_line);
    let image = Image::parse(written).map_err(|error| format!("is not a valid image: {}", cause(&error)))?;
    if image.is_node_local() {
        return Err("names a registry on the node: write the image as it is before kuik rewrites it".to_owned());
    }
    let name = image.name_on_node(written, proxy_port);
    name.map(|_| image)
        .map_err(|error| format!("cannot be pulled through the cache: {error}"))
}

fn parse_interval(text: &str) -> Result<Option<Duration>, Problem> {
    let problem = |why| Err(Problem::new("refreshInterval", text, why));
    match parse_go_duration(text) {
        None if text == "0" => Ok(None),
        None => problem("is not a duration such as 30m or 24h"),
        Some(Duration::ZERO) => Ok(None),
        Some(interval) if interval < REFRESH_INTERVAL_MIN => problem("is below 30s; 0s turns the checks off"),
        Some(interval) => Ok(Some(interval)),
    }
}
