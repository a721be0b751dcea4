//! `kuik images`: the images of a cluster.

use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use reports::images::{self, Filter, IMAGES_MAX, Images, Query, Sort};

use crate::args::{Output, QueryArguments};
use crate::output::console::Console;
use crate::target::query::{self, RunningCluster};

#[derive(Debug, Args)]
pub(crate) struct ImagesArguments {
    /// List only images whose name contains all these words. A word may also be a pattern such as 'nginx:1.*', or the
    /// first eight or more characters of a digest
    #[arg(value_name = "WORD")]
    words: Vec<String>,
    /// List only images of this source registry, such as docker.io
    #[arg(long, value_name = "HOST")]
    registry: Option<String>,
    /// List only images that meet this condition (repeatable)
    #[arg(long, value_name = "CONDITION", value_enum, value_delimiter = ',')]
    only: Vec<Filter>,
    /// Order of the list
    #[arg(long, value_name = "ORDER", value_enum, default_value_t)]
    sort: Sort,
    /// Reverse the order
    #[arg(long)]
    reverse: bool,
    /// List at most this many images
    #[arg(long, value_name = "NUMBER")]
    limit: Option<usize>,
    #[command(flatten)]
    query: QueryArguments,
}

pub(crate) async fn run(arguments: ImagesArguments) -> Result<Ended, Failure> {
    let cluster = RunningCluster::find(&arguments.query.cluster)
        .await
        .map_err(Failure::failed)?;
    let objects = cluster.cached_images().await;
    let console = Console::new();
    console.awaiting("listing the images");
    let catalog = images::list(&cluster, objects.as_ref(), IMAGES_MAX).await;
    console.clear_spinner();
    let selection = Query {
        search: arguments.words.join(" "),
        registry: arguments.registry,
        only: arguments.only,
        sort: arguments.sort,
        reverse: arguments.reverse,
    };
    let (catalog, limit) = (catalog.map_err(Failure::failed)?, arguments.limit.unwrap_or(usize::MAX));
    if let Some(caveat) = cluster.nodes().proxies().await.and_then(|proxies| proxies.caveat()) {
        console.note(&format!("warning: {caveat}"));
    }
    let images = match arguments.query.output {
        Output::Text | Output::Wide => Images::select_grouped(&catalog, &selection, limit),
        Output::Json => Images::select(&catalog, &selection, limit),
    };
    query::print(&images, arguments.query.output)
}
