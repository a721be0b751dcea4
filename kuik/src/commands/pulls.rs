//! `kuik pulls`: lists who has pulled which image.

use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::ImageReference;
use proto::pulls::LIMIT_MAX;
use reports::proxy_name::without_proxy;

use crate::args::QueryArguments;
use crate::target::extended::Extended;
use crate::target::query::{self, RunningCluster};

#[derive(Debug, Args)]
pub(crate) struct PullsArguments {
    /// List only the pulls whose image, digest or client contains all these words, such as nginx:1.27 node/worker-3
    #[arg(value_name = "WORD")]
    words: Vec<String>,
    /// List at most this many, the latest first
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=LIMIT_MAX as i64))]
    limit: u32,
    #[command(flatten)]
    query: QueryArguments,
}

pub(crate) async fn run(arguments: PullsArguments) -> Result<Ended, Failure> {
    let (cluster, limit) = (&arguments.query.cluster, arguments.limit as usize);
    let running = RunningCluster::find(cluster).await.map_err(Failure::failed)?;
    let as_logged = |word: &String| match word.parse::<ImageReference>() {
        // Users copy names from pods and from pulls.
        Ok(image) if without_proxy(image.clone(), running.nodes().proxy()) != image => {
            without_proxy(image, running.nodes().proxy()).to_string()
        }
        _ => word.clone(),
    };
    let words = Vec::from_iter(arguments.words.iter().map(as_logged)).join(" ");
    // On Kubernetes, the admin ports hide private names, and not everybody may open a tunnel.
    let mut pulls = None;
    if cluster.is_on_kubernetes() {
        pulls = Extended::open(&running, cluster)
            .await?
            .pulls(&words, Vec::new(), limit)
            .await;
    }
    let pulls = match pulls {
        Some(pulls) => pulls,
        None => reports::pulls::search(&running, &words, limit)
            .await
            .map_err(Failure::failed)?,
    };
    query::print(&pulls, arguments.query.output)
}
