//! The command line on a real cluster: in scripts, and in the terminal of tmux.

use std::process::Command;
use std::time::Duration;

use e2e::{Cluster, Process, http, program, wait};
use tempfile::TempDir;

use crate::faults::world::{HOST, World};
use crate::object_store::world::Store;
use crate::page::scene::{self, BROKEN, NGINX, REDIS, sized};

const DEADLINE: Duration = Duration::from_secs(60);

/// A terminal of 120 by 40 characters with a shell.
pub(crate) struct Terminal {
    directory: TempDir,
}

impl Terminal {
    pub(crate) fn start() -> Self {
        let terminal = Self {
            directory: tempfile::tempdir().unwrap(),
        };
        terminal.tmux(&["-f", "/dev/null", "new-session", "-d", "-x", "120", "-y", "40", "sh"]);
        terminal
    }

    /// Types a command of `kuik` for `cluster`. The shell prints its exit code after it.
    pub(crate) fn kuik(&self, cluster: &Cluster, arguments: &str) {
        let (kuik, data) = (program("kuik").unwrap(), cluster.data());
        self.press(&[
            &format!("clear; {kuik:?} {arguments} --data {data:?}; echo exit-$?"),
            "Enter",
        ]);
    }

    pub(crate) fn press(&self, keys: &[&str]) {
        self.tmux(&[&["send-keys"], keys].concat());
    }

    /// Waits until the screen has all these texts, and returns it.
    #[track_caller]
    pub(crate) fn expect(&self, parts: &[&str]) -> String {
        let screen = || self.tmux(&["capture-pane", "-p"]);
        let has_all = || Ok(Some(screen()).filter(|screen| parts.iter().all(|part| screen.contains(part))));
        let found = wait::until(DEADLINE, "a text", has_all);
        found.unwrap_or_else(|_| panic!("{parts:?} is not in:\n{}", screen()))
    }

    fn tmux(&self, arguments: &[&str]) -> String {
        let mut tmux = Command::new("tmux");
        tmux.args(["-u", "-S"]).arg(self.directory.path().join("socket"));
        String::from_utf8(tmux.args(arguments).output().unwrap().stdout).unwrap()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.tmux(&["kill-server"]);
    }
}

#[test]
#[ignore = "needs tmux"]
fn top_is_live_and_warm_shows_its_progress() {
    let (world, terminal) = (scene::start(|builder| builder.failover()), Terminal::start());
    let slow = "registry.test/team/slow:1";
    world.source.push(&sized(slow, 8, 9));
    world.source.limit_rate(Some(1 << 20));
    terminal.kuik(&world.cluster, &format!("warm {slow}"));
    terminal.expect(&[&format!("{slow} [==="), "of 8.0 MiB"]);
    world.source.limit_rate(None);
    assert!(!terminal.expect(&["is cached", "exit-0"]).contains("[="));

    let saved = format!("{} saved", scene::saved(&world));
    terminal.kuik(&world.cluster, "top");
    terminal.expect(&["1 of 4 images would break", BROKEN, &saved, "3 of 3 nodes up"]);
    terminal.press(&["/", "redis", "Enter", "Enter"]);
    terminal.expect(&["If its registry failed now: served", &format!("{REDIS} is cached")]);
    terminal.press(&["3"]);
    world.cluster.kill(2).unwrap();
    terminal.expect(&[
        "2 of 3 nodes up",
        "unreachable",
        "may not stop: the other nodes would have no quorum",
    ]);
    terminal.press(&["q"]);
    assert!(
        !terminal.expect(&["exit-0"]).contains("Overview"),
        "the screen of the shell is back"
    );
}

#[test]
#[ignore = "long: 40 s, needs tmux and an object store"]
fn move_to_the_object_store_shows_its_progress() {
    let (store, terminal) = (Store::start(), Terminal::start());
    let settings = store.settings("cache") + "home = \"nodes\"\n";
    let world = scene::start(|builder| builder.nodes(1).settings(&settings));
    store.relay.set_rate(Some(1000));
    terminal.kuik(&world.cluster, "blobs move --to store --wait");
    terminal.expect(&["uploading blobs [", "left"]);
    store.relay.set_rate(None);
    terminal.expect(&["the blobs are moved", "exit-0"]);
    let status = world.cluster.kuik(&["status"]).unwrap();
    assert_eq!(
        status["object_store"]["objects"]["count"],
        status["nodes"][0]["status"]["blobs"]["count"]
    );
}

#[test]
#[ignore = "long: 12 s, needs tmux"]
fn resize_shows_its_progress() {
    let (mut world, terminal) = (World::start(|builder, _| builder.nodes(2).copies(1)), Terminal::start());
    for seed in 0..24 {
        let image = sized(&format!("{HOST}/team/app:{seed}"), 16, seed);
        world.source.push(&image);
        world.cache(&image);
    }
    world.cluster.stop().unwrap();
    let (listen, source) = (world.cluster.authority(), world.source.url());
    terminal.kuik(
        &world.cluster,
        &format!("up --nodes 1 --page off --listen {listen} --upstream {HOST}={source}"),
    );
    terminal.expect(&["decommissioning node-1 [", "MiB left to replicate"]);
    terminal.expect(&["Ctrl-C stops it"]);
    terminal.press(&["C-c"]);
    terminal.expect(&["exit-0"]);
}

#[test]
fn scripts_get_exit_codes_filters_and_one_frame() {
    let mut world = scene::start(|builder| builder.nodes(1));
    let exit_code = |cluster: &Cluster, arguments: &[&str]| {
        let mut kuik = Command::new(program("kuik").unwrap());
        kuik.args(arguments)
            .arg("--data")
            .arg(cluster.data())
            .output()
            .unwrap()
            .status
            .code()
            .unwrap()
    };
    let images = [NGINX, BROKEN, "registry.test/none:1"];
    assert_eq!(
        images.map(|image| exit_code(&world.cluster, &["explain", "--exit-code", image])),
        [0, 3, 4]
    );
    assert_eq!(exit_code(&world.cluster, &["explain", BROKEN]), 0);

    world.cluster.kuik_text(&["pin", REDIS]).unwrap();
    let names = |arguments: &[&str]| {
        let listed = world.cluster.kuik(&[&["images"], arguments].concat()).unwrap();
        let rows = listed["images"].as_array().unwrap().iter();
        rows.map(|row| row["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(&["--sort", "size"]), [BROKEN, NGINX, REDIS]);
    assert_eq!(names(&["library", "--reverse", "--limit", "1"]), [REDIS]);
    assert_eq!(names(&["--only", "pinned"]), [REDIS]);
    assert_eq!(names(&["--only", "at-risk"]), [BROKEN]);
    let text = |arguments: &[&str]| String::from_utf8(world.cluster.kuik_text(arguments).unwrap()).unwrap();
    let listed = text(&["images", "redis"]);
    assert!(
        listed.contains(" s ago ") && listed.contains("complete, pinned"),
        "{listed}"
    );
    let frame = text(&["top", "sources"]);
    assert!(frame.contains("of 100 left") && !frame.contains('\x1b'), "{frame}");

    let mut page = Command::new(program("kuik").unwrap());
    let (address, log) = (
        format!("127.0.0.1:{}", testkit::free_port()),
        tempfile::NamedTempFile::new().unwrap(),
    );
    page.args(["page", "--listen", &address, "--data"])
        .arg(world.cluster.data());
    let mut page = Process::start(&mut page, log.path()).unwrap();
    let status = || Ok(Some(http::get(&format!("http://{address}/api/v1/status"))?.status));
    assert_eq!(wait::until(DEADLINE, "the page", status).unwrap(), 200);

    world.cluster.stop().unwrap();
    assert_eq!(status().unwrap(), Some(503));
    assert!(page.stop().unwrap().success());
    assert_eq!(exit_code(&world.cluster, &["explain", "--exit-code", NGINX]), 5);
    assert_eq!(exit_code(&world.cluster, &["status", "--wait", "--timeout", "1s"]), 1);
}

#[test]
fn no_view_is_green_without_the_proxy() {
    let world = World::start(|builder, _| builder.nodes(1).restart(false));
    let nginx = sized(NGINX, 1, 1);
    world.source.push(&nginx);
    world.cache(&nginx);
    let run = |arguments: &[&str]| world.cluster.kuik_output(arguments).unwrap();
    let exits_with = |code| Ok((run(&["status", "--exit-code"]).status.code() == Some(code)).then_some(()));
    wait::until(DEADLINE, "a healthy cluster", || exits_with(0)).unwrap();

    world.cluster.kill_proxy().unwrap();

    wait::until(DEADLINE, "the end of the proxy", || exits_with(4)).unwrap();
    for command in [&["status"][..], &["images"], &["top"], &["explain", NGINX]] {
        let output = run(command);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success() && (text.contains("no proxy") || text.contains("0 of 1 ready")),
            "{text}"
        );
    }
}
