//! The subcommands of `kuik`. Each command or family has a module with its arguments.
//!
//! To add a command that runs on this machine, add a module, a variant of [`Command`], and a line in [`Command::run`].
//! A command that a cache node must run belongs in [`admin_commands`] instead. Every command needs a group in [`help`].

mod backup;
mod blobs;
mod chaos;
mod check;
pub(crate) mod completions;
mod explain;
pub(crate) mod help;
mod image_list;
mod images;
mod load;
mod page;
mod pin_and_remove;
mod prefetch;
mod preflight;
mod recover;
mod rescue;
mod save;
mod status;
mod tag_rule;
mod tags;
mod top;
mod up;
mod warm;

use admin_commands::{AdminCommand, Restore};
use clap::{CommandFactory, Parser, Subcommand};
use daemon::runtime::Failure;
use daemon::shutdown::Ended;

use crate::args::ClusterArguments;
use crate::local::demo;
use crate::output::console;
use crate::target::{node_command, query, remote_nodes};
use pin_and_remove::Change;

/// A container image cache that keeps serving images when registries, nodes or disks fail.
#[derive(Debug, Parser)]
#[command(name = "kuik", version = daemon::version::text(), propagate_version = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster of cache nodes and a proxy on this machine
    Up(up::args::UpArguments),
    /// Show the nodes, the leader, missing replicas and current downloads of a running cluster
    #[command(mut_arg("admin", remote_nodes::allow))]
    Status(status::StatusArguments),
    /// List the cached images of a running cluster
    #[command(mut_arg("admin", remote_nodes::allow))]
    Images(images::ImagesArguments),
    /// Watch a running cluster in the terminal: what is at risk, the hit rate, images, nodes and source registries
    #[command(mut_arg("admin", remote_nodes::allow))]
    Top(top::TopArguments),
    /// Serve the web page of a running cluster on this machine
    #[command(mut_arg("admin", remote_nodes::allow))]
    Page(page::PageArguments),
    /// Show whether an image is cached, on which nodes, where each blob came from, and why
    #[command(mut_arg("admin", remote_nodes::allow))]
    Explain(explain::ExplainArguments),
    /// Fetch images now, and wait until they are cached; they then stay like any image that was pulled
    Warm(warm::WarmArguments),
    /// Write images to an OCI archive: from their registries, from the cache, or from the registry of v1
    ///
    /// Keeps their digests, and takes their signatures along. Needs no cluster without --cached. A repeated command fetches
    /// only what is missing. If an image fails, it writes the other images and exits with 1.
    Save(save::SaveArguments),
    /// Add the images of an archive to the cache, and pin them
    ///
    /// Reads what kuik save, docker save, podman save, ctr images export and skopeo write. A repeated command sends only
    /// what is missing. If an image fails, it loads the other images and exits with 1. Keep the archive.
    Load(load::LoadArguments),
    /// Bring back images that only Kubernetes nodes still have
    ///
    /// Without an image, lists the images that pods run, and that the cache lacks and cannot fetch. Reads containerd's
    /// content store through a short pod, writes an archive, and asks before it loads that.
    Rescue(rescue::RescueArguments),
    /// Pull images onto Kubernetes nodes before pods need them
    ///
    /// Creates a Prefetch, which also serves nodes that join later. Needs the chart's value prefetch.enabled.
    Prefetch(prefetch::PrefetchArguments),
    /// Check on each Kubernetes node that the container runtime uses kuik as its mirror
    ///
    /// Creates a short pod on each node. Needs the chart's mode both or mirror. Exits with 3 if a node fails.
    Preflight(preflight::PreflightArguments),
    /// Ask the source registries whether they still provide the images in use
    ///
    /// Sends one HEAD request per image, fetches nothing, and moves no tag. Exits with 3 if an image is gone or access
    /// to it is denied, and otherwise with 4 if a registry did not answer.
    Check(check::CheckArguments),
    /// Run a fire drill: lose cache nodes while probes pull from the cache alone, and write a report
    ///
    /// Prints its plan, and asks before it begins. Exits with 3 if the drill fails, or if the cache is not redundant.
    Chaos(chaos::ChaosArguments),
    /// List the images that a tag has served
    #[command(mut_arg("admin", remote_nodes::allow))]
    History(tags::HistoryArguments),
    /// Keep a tag at one image, whatever its source registry has; running pods are not restarted
    Freeze(tags::FreezeArguments),
    /// Freeze a tag at the image that it served before
    Rollback(tags::TagArguments),
    /// Let a frozen tag follow its source registry again
    Unfreeze(tags::TagArguments),
    /// List the rules for the tags of a repository, or give tags a cool-down or a freshness policy
    TagRule(tag_rule::TagRuleArguments),
    #[command(flatten)]
    Admin(AdminCommand<ClusterArguments>),
    /// Check an object store, or move the blobs to or from it
    #[command(subcommand)]
    Blobs(blobs::BlobsCommand),
    /// Back up the metadata of a running cluster: manifests, tags, pins, grants and encrypted credentials
    Backup(backup::BackupArguments),
    /// Add the images of a backup to a running cluster
    ///
    /// After an upgrade from the early 0.2.0 or from 0.1.0, this ends the rollback window. A forced restore ends that of
    /// any upgrade.
    Restore(Restore<backup::BackupArguments>),
    /// Print a completion script for a shell
    Completions(completions::CompletionsArguments),
    /// Print the version of this program
    Version,
    /// Write the man pages
    #[command(hide = true)]
    Man(completions::ManArguments),
    /// Pull images for `kuik chaos`, in a pod
    #[command(hide = true)]
    ChaosProbe(chaos::probe::ProbeArguments),
    /// Read containerd's content store for `kuik rescue`, in a pod
    #[command(hide = true)]
    NodeContent(rescue::content::ContentArguments),
    /// Serve the sample images of `kuik up --demo`
    #[command(hide = true)]
    DemoSource(up::args::DemoSourceArguments),
}

impl Command {
    pub(crate) async fn run(self) -> Result<Ended, Failure> {
        match self {
            Self::Up(arguments) => up::run(arguments).await,
            Self::Status(arguments) => status::run(arguments).await,
            Self::Images(arguments) => images::run(arguments).await,
            Self::Top(arguments) => top::run(arguments).await,
            Self::Page(arguments) => page::run(arguments).await,
            Self::Explain(arguments) => explain::run(arguments).await,
            Self::Warm(arguments) => warm::run(arguments).await,
            Self::Save(arguments) => save::run(arguments).await,
            Self::Load(arguments) => load::run(arguments).await,
            Self::Rescue(arguments) => rescue::run(arguments).await,
            Self::NodeContent(arguments) => rescue::content::run(arguments).await,
            Self::Prefetch(arguments) => prefetch::run(arguments).await,
            Self::Preflight(arguments) => preflight::run(arguments).await,
            Self::Check(arguments) => check::run(arguments).await,
            Self::Chaos(arguments) => chaos::run(arguments).await,
            Self::ChaosProbe(arguments) => chaos::probe::run(arguments).await,
            Self::History(arguments) => tags::history(arguments).await,
            Self::Freeze(arguments) => tags::freeze(arguments).await,
            Self::Rollback(arguments) => tags::rollback(arguments).await,
            Self::Unfreeze(arguments) => tags::unfreeze(arguments).await,
            Self::TagRule(arguments) => tag_rule::run(arguments).await,
            Self::Admin(AdminCommand::Pin(images)) => pin_and_remove::run(Change::Pin, images).await,
            Self::Admin(AdminCommand::Unpin(images)) => pin_and_remove::run(Change::Unpin, images).await,
            Self::Admin(AdminCommand::Remove(images)) => pin_and_remove::run(Change::Remove, images).await,
            Self::Admin(AdminCommand::Recover(arguments)) => recover::run(arguments).await,
            // `gc` and `finalize-upgrade` need no preparation on this machine.
            Self::Admin(command) => node_command::run_on_any_node(command.target(), &command.command_line()).await,
            Self::Blobs(command) => blobs::run(command).await,
            Self::Backup(arguments) => backup::backup(arguments).await,
            Self::Restore(arguments) => backup::restore(arguments).await,
            Self::Completions(arguments) => completions::print(&arguments, Arguments::command()),
            Self::Version => console::print(&Arguments::command().render_version())
                .map(|()| query::done())
                .map_err(Failure::failed),
            Self::Man(arguments) => completions::write_man_pages(&arguments, Arguments::command()),
            Self::DemoSource(arguments) => demo::serve(arguments.listen, arguments.exit_with_stdin).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(arguments: &[&str]) -> String {
        let parsed = Arguments::try_parse_from([&["kuik"], arguments].concat());
        parsed.unwrap_err().to_string()
    }

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn errors_name_the_wrong_argument() {
        assert!(error_of(&["up", "--nodes", "0"]).contains("0 is not in 1..=9"));
        assert!(error_of(&["up", "--upstream", "quay.io"]).contains("HOST=URL"));
        for rule in [
            "quay.io=http://alice:s3cret@a.test",
            "http://alice:s3cret@a.test=http://a.test",
        ] {
            let error = error_of(&["up", "--upstream", rule]);
            assert!(!error.contains("s3cret"), "{error}");
        }
        let error = error_of(&["up", "--blobs", "s3://key:s3cret@images"]);
        assert!(error.contains("environment") && !error.contains("s3cret"), "{error}");
        assert!(error_of(&["blobs", "move", "--to", "s3"]).contains("store, nodes or both"));
        for ports in ["20000", "20000-100", "0-10", "1-70000", "a-b"] {
            assert!(error_of(&["up", "--ports", ports]).contains("such as 20000-31999"));
        }
        assert!(error_of(&["up", "--listen", "7439"]).contains("such as 127.0.0.1:7439"));
        assert!(error_of(&["up", "--listen", "localhost:port"]).contains("such as 127.0.0.1:7439"));
        assert!(error_of(&["up", "--replicas", "3"]).contains("--replicas"));
        assert!(error_of(&["explain", "No Image"]).contains("<IMAGE>"));
        assert!(error_of(&["explain", "NGINX"]).contains("lower-case"));
        assert!(error_of(&["save", "-o=a.tar", "--only=pinned", "--from=http://a.test"]).contains("required"));
        assert!(error_of(&["status", "--output", "yaml"]).contains("possible values: text, json"));
    }

    #[test]
    fn upstream_can_be_repeated() {
        let up = [
            "kuik",
            "up",
            "--upstream",
            "a.example=http://127.0.0.1:1",
            "--upstream",
            "b.example=https://b",
        ];
        let Command::Up(up) = Arguments::try_parse_from(up).unwrap().command else {
            panic!("not up")
        };
        assert_eq!(up.upstream.len(), 2);
        assert_eq!(up.listen, "127.0.0.1:7439".parse().unwrap());
    }

    #[test]
    fn reference_page_is_current() {
        let common = ["data", "namespace", "context", "kubeconfig", "as", "as-group"];
        let text = testkit::reference::commands(Arguments::command(), &common);
        testkit::reference::assert_current("docs/reference/cli.md", &text);
    }

    #[test]
    fn renamed_command_keeps_its_old_name() {
        for name in ["finalize-upgrade", "settle"] {
            let arguments = Arguments::try_parse_from(["kuik", name]).unwrap();
            assert!(matches!(
                arguments.command,
                Command::Admin(AdminCommand::FinalizeUpgrade(_))
            ));
        }
    }

    #[test]
    fn help_lists_every_command_once() {
        let text = help::grouped(Arguments::command()).render_help().to_string();
        for command in Arguments::command().get_subcommands() {
            let n_lines = text.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(n_lines, usize::from(!command.is_hide_set()), "{command}: {text}");
        }
    }
}
