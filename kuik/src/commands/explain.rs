//! `kuik explain`: whether an image is cached, on which nodes, where each blob came from, and why.

use admin_commands::ImageArgument;
use clap::Args;
use daemon::runtime::{Failure, one_line};
use daemon::shutdown::Ended;
use reports::Cluster;
use reports::cached_images::{CachedImage, CachedImages};
use reports::explain::digest::{self, FindError};
use reports::explain::{Coverage, Explanation, PlatformFilter, explain};
use reports::proxy_name;
use reports::status::Proxies;

use crate::args::{ClusterArguments, QueryArguments};
use crate::output::hints;
use crate::target::installation::Installation;
use crate::target::query::{self, RunningCluster};

/// The codes of `--exit-code`. 1 and 2 mean the same as for all commands.
const EXIT_PARTLY_CACHED: u8 = 3;
const EXIT_NOT_CACHED: u8 = 4;
const EXIT_NO_RESPONSE: u8 = 5;

#[derive(Debug, Args)]
pub(crate) struct ExplainArguments {
    /// Image as in a pod's spec, or as it is pulled through the proxy; also a digest, or the URL of a manifest
    image: ImageArgument,
    /// For a multi-platform image, the platform to check, such as linux/arm64, or `all` [default: the platform of the
    /// Kubernetes nodes, or of this
    /// machine]
    #[arg(long)]
    platform: Option<String>,
    /// Exit with 0 if the image is cached, 3 if only a part is, 4 if nothing is, and 5 if the cluster does not respond
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    query: QueryArguments,
}

pub(crate) async fn run(arguments: ExplainArguments) -> Result<Ended, Failure> {
    let platform = match &arguments.platform {
        Some(text) => text.parse().map_err(Failure::bad_start)?,
        None => platform_of_clients(&arguments.query.cluster).await,
    };
    let (explained, object, proxies) = match ask(arguments.image, &arguments.query.cluster, &platform).await {
        Ok(found) => found,
        Err(error) => {
            let code = match error {
                FindError::Ask(_) if arguments.exit_code => EXIT_NO_RESPONSE,
                FindError::None(_) if arguments.exit_code => EXIT_NOT_CACHED,
                _ => return Err(Failure::failed(error)),
            };
            eprintln!("error: {}", hints::adapted(&one_line(&error)));
            return Err(Failure::ExitCode(code));
        }
    };
    let done = query::print(
        &explained.with_outlook(object.as_ref(), proxies.as_ref()),
        arguments.query.output,
    )?;
    match explained.coverage() {
        Coverage::Part if arguments.exit_code => Err(Failure::ExitCode(EXIT_PARTLY_CACHED)),
        Coverage::Nothing if arguments.exit_code => Err(Failure::ExitCode(EXIT_NOT_CACHED)),
        _ => Ok(done),
    }
}

async fn ask(
    image: ImageArgument,
    cluster: &ClusterArguments,
    platform: &PlatformFilter,
) -> Result<(Explanation, Option<CachedImage>, Option<Proxies>), FindError> {
    let cluster = RunningCluster::find(cluster).await?;
    let (objects, proxies) = tokio::join!(cluster.cached_images(), cluster.nodes().proxies());
    let explained = explain_argument(image, &cluster, objects.as_ref(), platform).await?;
    let object = objects.and_then(|objects| objects.of(&explained.image.parse().ok()?).pop());
    Ok((explained, object, proxies))
}

async fn explain_argument(
    image: ImageArgument,
    cluster: &Cluster,
    objects: Option<&CachedImages>,
    platform: &PlatformFilter,
) -> Result<Explanation, FindError> {
    let image = match image {
        ImageArgument::Image(image) => proxy_name::without_proxy(image, cluster.nodes().proxy()),
        ImageArgument::Digest(digest) => return Ok(digest::explain(cluster, objects, &digest, platform).await?),
        ImageArgument::ShortDigest(prefix) => digest::find(cluster, objects, &prefix).await?,
    };
    Ok(explain(cluster, objects, image, platform).await?)
}

/// Returns the platform of the machines that pull through the cache.
async fn platform_of_clients(cluster: &ClusterArguments) -> PlatformFilter {
    let architecture = if cluster.is_on_kubernetes() {
        Installation::architecture(cluster).await
    } else {
        None
    };
    architecture.map_or_else(PlatformFilter::of_this_machine, |architecture| {
        PlatformFilter::One(format!("linux/{architecture}"))
    })
}
