//! The subcommands of `kuik`. Each command or family has a module with its arguments.
//!
//! To add a command that runs on this machine, add a module, a variant of [`Command`], and a line in [`Command::run`].
//! A command that a cache node must run belongs in [`admin_commands`] instead. Every command needs a group and
//! an example in [`help`].

mod backup;
mod blobs;
mod chaos;
mod check;
pub(crate) mod completions;
mod explain;
pub(crate) mod help;
pub(crate) mod image_list;
mod images;
mod load;
mod page;
mod pin_and_remove;
mod prefetch;
mod preflight;
mod pulls;
pub(crate) mod recall;
mod recover;
mod remove;
mod rescue;
mod save;
mod shared;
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

use crate::local::demo;
use crate::output::console;
use crate::target::{node_command, query, remote_nodes};
use pin_and_remove::Change;
use shared::SharedCommand;

/// A container image cache that keeps serving images when registries, nodes or disks fail.
#[derive(Debug, Parser)]
#[command(name = "kuik", version = daemon::version::text(), propagate_version = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a complete cache on this machine, without Kubernetes
    ///
    /// Starts cache nodes, which store the images, and a proxy, through which clients pull. Ctrl-C stops them, and the
    /// cached images stay for the next start.
    Up(up::args::UpArguments),
    /// Show whether the cache is healthy, and whether its images would survive a registry outage
    ///
    /// The first three lines sum up the cache nodes, the images and the source registries. Details follow.
    #[command(mut_arg("admin", remote_nodes::allow))]
    Status(status::StatusArguments),
    /// List the cached images
    #[command(mut_arg("admin", remote_nodes::allow))]
    Images(images::ImagesArguments),
    /// Watch the cache in the terminal: images at risk, the hit rate, cache nodes and source registries
    #[command(mut_arg("admin", remote_nodes::allow))]
    Top(top::TopArguments),
    /// Serve the cache's web page on this machine
    #[command(mut_arg("admin", remote_nodes::allow))]
    Page(page::PageArguments),
    /// Show whether an image is cached, and if not, why not
    ///
    /// Also shows which cache nodes have each of its layers, and where they got it from.
    #[command(mut_arg("admin", remote_nodes::allow))]
    Explain(explain::ExplainArguments),
    /// Fetch images into the cache now, and wait until they are cached
    ///
    /// The images then expire like any image that was pulled. To keep them for good, use pin.
    Warm(warm::WarmArguments),
    /// Write images to an archive file, from their registries or from the cache
    ///
    /// The archive is an OCI layout. It keeps the digests of the images, and includes their signatures. Only --cached
    /// needs a running cache. If you repeat the command, it fetches only what the archive lacks. If an image fails, the
    /// command writes the other images and exits with 1.
    Save(save::SaveArguments),
    /// Add the images of an archive file to the cache, and pin them
    ///
    /// Reads what kuik save, docker save, podman save, ctr images export, skopeo, oras, cosign save and Hauler write. If
    /// you repeat the command, it sends only what the cache lacks. If an image fails, the command loads the other images and exits with 1. Keep the
    /// archive, because a backup of the cache has no layers.
    Load(load::LoadArguments),
    /// Copy images into the cache from Kubernetes nodes that still have them
    ///
    /// Use it when both the registry and the cache have lost an image. Without arguments, it lists such images. With an
    /// image, it starts a short-lived pod that reads the image from containerd, writes an archive, and asks before it
    /// loads the archive.
    Rescue(rescue::RescueArguments),
    /// Pull images onto Kubernetes nodes before pods need them
    ///
    /// Creates a Prefetch object, so that nodes that join later get the images too. Needs the chart's value
    /// prefetch.enabled.
    Prefetch(prefetch::PrefetchArguments),
    /// Check on each Kubernetes node that the container runtime uses kuik as its mirror
    ///
    /// Creates a short-lived pod on each node. The chart's value mode must be "mirror" or "both". Exits with 3 if a node
    /// fails the check.
    Preflight(preflight::PreflightArguments),
    /// Ask the source registries whether they still provide the images in use
    ///
    /// The check downloads no layer, and moves no tag. Exits with 3 if an image is gone or access
    /// to it is denied, and otherwise with 4 if a registry did not answer.
    Check(check::CheckArguments),
    /// Run a fire drill: kill cache nodes, check that pulls still work, and write a report
    ///
    /// During the drill, test clients (probes) pull cached images without falling back to the registry. The command
    /// prints its plan, and asks before it begins. Exits with 3 if the drill fails, or if the cache cannot lose a node.
    Chaos(chaos::ChaosArguments),
    /// List the images that a tag has pointed to, the newest first
    #[command(mut_arg("admin", remote_nodes::allow))]
    History(tags::HistoryArguments),
    /// Keep a tag at one image, even if the tag moves at its registry
    ///
    /// Running pods are not restarted. The freeze lasts until you run unfreeze.
    Freeze(tags::FreezeArguments),
    /// Return a tag to the image that it pointed to before, and freeze it there
    ///
    /// Use it after a bad push. Running pods are not restarted. The freeze lasts until you run unfreeze.
    Rollback(tags::TagArguments),
    /// Let a frozen tag follow its source registry again
    Unfreeze(tags::TagArguments),
    /// Delay new images of a tag, or set how often the tag is checked
    ///
    /// Without a flag, lists the rules for the tags of the repository.
    TagRule(tag_rule::TagRuleArguments),
    /// Stop supplying a malicious image to anybody, and show who has it
    ///
    /// The command lists the pods, nodes and accounts that have the image, and asks first. The recall holds under every
    /// name, for every platform, and while the cache nodes are down. It stops neither running pods nor direct pulls. Exits
    /// with 3 if an image is left out, or if a cache node or a proxy has not confirmed the change.
    Recall(recall::RecallArguments),
    /// List who has pulled which image
    #[command(mut_arg("admin", remote_nodes::allow))]
    Pulls(pulls::PullsArguments),
    /// Remove images from the cache, by name or by pattern
    ///
    /// A removed image is deleted after a grace period of an hour (storage.unused_grace_seconds), unless it is pulled
    /// before then. gc deletes it immediately. Images that are in use, pinned or frozen stay, unless they are
    /// recalled; if you have named such an
    /// image, the command exits with 3.
    ///
    /// With a pattern or --all, the command lists what would go and asks first. It removes only the matching images
    /// that their registries still provide. The earlier versions of a tag go with the tag, and are not checked.
    Remove(remove::RemoveArguments),
    #[command(flatten)]
    Shared(SharedCommand),
    /// Check an object store such as S3, or move the cached layers to or from it
    #[command(subcommand)]
    Blobs(blobs::BlobsCommand),
    /// Back up the cache's metadata to a file
    ///
    /// The backup has manifests, tags, pins, the namespaces' rights to private images, and encrypted credentials. It has
    /// no layers: to keep whole images, use save.
    Backup(backup::BackupArguments),
    /// Add the images of a backup to a running cache
    ///
    /// The cache fetches their layers again if it lacks them. Just after an upgrade, a restore may end the time in which
    /// you can return to the previous version. With --force, it always does.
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
            Self::Recall(arguments) => recall::run(arguments).await,
            Self::Pulls(arguments) => pulls::run(arguments).await,
            Self::Remove(arguments) => remove::run(arguments).await,
            Self::Shared(SharedCommand(command)) => match command {
                AdminCommand::Pin(images) => pin_and_remove::run(Change::Pin, images).await,
                AdminCommand::Unpin(images) => pin_and_remove::run(Change::Unpin, images).await,
                AdminCommand::Recover(arguments) => recover::run(arguments).await,
                // `gc` and `finalize-upgrade` need no preparation on this machine.
                command => node_command::run_on_any_node(command.target(), &command.command_line()).await,
            },
            Self::Blobs(command) => blobs::run(command).await,
            Self::Backup(arguments) => backup::backup(arguments).await,
            Self::Restore(arguments) => backup::restore(arguments).await,
            Self::Completions(arguments) => completions::print(&arguments, Arguments::command()),
            Self::Version => console::print(&Arguments::command().render_version())
                .map(|()| query::done())
                .map_err(Failure::failed),
            Self::Man(arguments) => completions::write_man_pages(&arguments, help::with_examples(Arguments::command())),
            Self::DemoSource(arguments) => demo::serve(arguments.listen, arguments.exit_with_stdin).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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
        assert!(error_of(&["status", "--output", "yaml"]).contains("possible values: text, wide, json"));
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
        let text = testkit::reference::commands(help::with_examples(Arguments::command()), &common);
        testkit::reference::assert_current("docs/reference/cli.md", &text);
    }

    #[test]
    fn renamed_command_keeps_its_old_name() {
        for name in ["finalize-upgrade", "settle"] {
            let arguments = Arguments::try_parse_from(["kuik", name]).unwrap();
            assert_matches!(
                arguments.command,
                Command::Shared(SharedCommand(AdminCommand::FinalizeUpgrade(_)))
            );
        }
    }

    #[test]
    fn every_command_has_an_example_that_it_accepts() {
        testkit::reference::assert_examples_parse(&help::with_examples(Arguments::command()));
    }

    #[test]
    fn help_lists_every_command_once() {
        let text = help::complete(Arguments::command()).render_help().to_string();
        for command in Arguments::command().get_subcommands() {
            let n_lines = text.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(n_lines, usize::from(!command.is_hide_set()), "{command}: {text}");
        }
    }
}
