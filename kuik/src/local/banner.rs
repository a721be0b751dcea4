//! The banner that `kuik up` prints when the cluster is up: its address, and commands to try.

use std::fmt::Write;

use oci::{RepositoryName, SourceHost};

use crate::local::data_dir::DataDir;
use crate::local::demo::{self, RunningDemo};
use crate::local::ready_file::Ready;

/// The image in the commands, unless the demo has one.
const IMAGE_EXAMPLE: &str = "docker.io/library/alpine:latest";

/// Returns the banner, with a line feed at the end.
///
/// `sources` are the registries of `--upstream`. `binary` is the name that this binary was called by, so that the
/// commands also work if it is not in the PATH.
pub(crate) fn text(
    ready: &Ready,
    data: &DataDir,
    demo: Option<&RunningDemo>,
    sources: &[SourceHost],
    binary: &str,
) -> String {
    let proxy = ready.proxy.url.trim_start_matches("http://");
    let image = demo.map_or(IMAGE_EXAMPLE.to_owned(), |_| {
        format!("{}/{}", demo::HOST, demo::IMAGES[0])
    });
    let of = format!("--data {}", data.root().display());
    let n_nodes = ready.nodes.len();
    let nodes = if n_nodes == 1 { "node" } else { "nodes" };
    let mut text = format!(
        "\nkuik is up: {n_nodes} cache {nodes} behind a proxy at {url} (cluster {id})\n\n\
         Pull through it:\n\
         \x20 docker pull {proxy}/{image}\n\
         \x20 podman pull --tls-verify=false {proxy}/{image}\n\
         \x20 skopeo copy --src-tls-verify=false docker://{proxy}/{image} oci:sample\n\
         \x20 crane manifest {proxy}/{image}\n\
         \x20 ctr images pull --plain-http {proxy}/{image}\n",
        url = ready.proxy.url,
        id = ready.cluster_id,
    );
    let paths = sources.iter().map(|host| (host, host.as_str().replace(':', "-")));
    // An IPv6 address cannot be part of a repository path.
    for (host, path) in paths.filter(|(_, path)| path.parse::<RepositoryName>().is_ok()) {
        let _infallible = writeln!(text, "  docker pull {proxy}/{path}/IMAGE    for images of {host}");
    }
    if let Some(demo) = demo {
        text += &demo_text(ready, demo);
    }
    let page = ready.page.as_ref().map(|url| format!("  {url}    the web page\n"));
    let _infallible = write!(
        text,
        "\nInspect it:\n{page}  {binary} top {of}\n  {binary} status {of}\n\
         \x20 {binary} images {of}\n  {binary} explain {of} {image}\n\n\
         Ctrl-C stops it; its data stays in {dir}. Logs, also of failed pulls: {logs}\n",
        page = page.unwrap_or_default(),
        dir = data.root().display(),
        logs = data.log_dir().display(),
    );
    text
}

fn demo_text(ready: &Ready, demo: &RunningDemo) -> String {
    let (name, tag) = demo::IMAGES[0].split_once(':').unwrap_or((demo::IMAGES[0], "latest"));
    format!(
        "\x20 curl {url}/v2/{host}/{name}/manifests/{tag}\n\n\
         The sample images {images} come from a small registry at http://{address}.\n\
         Stop that registry, and pull again what you have pulled (it restarts with the next kuik up):\n\
         \x20 kill {pid}\n",
        url = ready.proxy.url,
        host = demo::HOST,
        images = demo::IMAGES
            .map(|image| format!("{}/{image}", demo::HOST))
            .join(" and "),
        address = demo.address,
        pid = demo.pid,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::cluster::tests::cluster_of;
    use crate::local::ready_file::Members;

    fn ready_in(data: &DataDir) -> Ready {
        let members = Members {
            cluster_id: "c1".to_owned(),
            node_ids: vec![Some(1), Some(2), Some(3)],
        };
        Ready::new(&cluster_of(3), data, &members)
    }

    #[test]
    fn commands_can_be_copied_as_they_are() {
        let data = DataDir::find(Some("/d".into())).unwrap();
        let sources = ["[::1]:5000", "registry.corp:5000"].map(|host| host.parse().unwrap());
        let text = text(&ready_in(&data), &data, None, &sources, "./bin/kuik");
        assert!(
            text.contains("docker pull 127.0.0.1:7439/docker.io/library/alpine:latest\n"),
            "{text}"
        );
        assert!(
            text.contains("docker pull 127.0.0.1:7439/registry.corp-5000/IMAGE "),
            "{text}"
        );
        assert!(!text.contains("::1"), "{text}");
        assert!(text.contains("  ./bin/kuik status --data /d\n"), "{text}");
    }

    #[test]
    fn demo_says_how_to_stop_its_source() {
        let data = DataDir::find(Some("/d".into())).unwrap();
        let demo = RunningDemo {
            pid: 42,
            address: "127.0.0.1:5000".parse().unwrap(),
        };
        let text = text(&ready_in(&data), &data, Some(&demo), &[], "kuik");
        assert!(text.contains("/demo.kuik.local/demo/hello:1\n"), "{text}");
        assert!(text.contains("kill 42\n"), "{text}");
    }
}
