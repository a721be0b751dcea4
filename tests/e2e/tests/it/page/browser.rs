//! A headless Chromium that reaches only this machine, and is used as a person would: by the texts on the screen.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use e2e::{Process, wait};
use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::key::Key;
use fantoccini::wd::WebDriverCompatibleCommand;
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Timeout for a text to appear: several refreshes of the page, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);
/// More than the number of links and buttons in any view of a test.
const TABS_MAX: usize = 80;
/// Names under `.test` are this machine, and all other names do not exist.
const FLAGS: [&str; 11] = [
    "--headless",
    "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--hide-scrollbars",
];
/// Returns the first visible link, button or summary whose text is the argument. An open dialog hides the page.
const FIND: &str = "const root = document.querySelector('dialog[open]') ?? document;
    const find = (text) => [...root.querySelectorAll('a, button, summary')]
        .find((control) => (control.ariaLabel ?? control.textContent).trim() === text && control.checkVisibility());";

/// How links and buttons are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    Mouse,
    Keyboard,
}

pub(crate) struct Browser {
    client: Client,
    input: Input,
    runtime: Runtime,
    _driver: Process,
    _directory: TempDir,
}

/// A command of ChromeDriver that is not part of WebDriver: its path and its body.
#[derive(Debug)]
struct Extension(&'static str, Value);

impl WebDriverCompatibleCommand for Extension {
    fn endpoint(&self, base: &url::Url, session: Option<&str>) -> Result<url::Url, url::ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.0))
    }

    fn method_and_body(&self, _: &url::Url) -> (http::Method, Option<String>) {
        (http::Method::POST, Some(self.1.to_string()))
    }
}

impl Browser {
    pub(crate) fn start(input: Input) -> Self {
        let (directory, port, runtime) = (
            tempfile::tempdir().unwrap(),
            testkit::free_port(),
            Runtime::new().unwrap(),
        );
        let mut driver = Command::new("chromedriver");
        driver.arg(format!("--port={port}")).env("TMPDIR", directory.path());
        let driver = Process::start(&mut driver, &directory.path().join("driver.log")).unwrap();
        let url = format!("http://127.0.0.1:{port}");
        wait::until(DEADLINE, "chromedriver", || {
            e2e::http::get(&format!("{url}/status")).map(Some)
        })
        .unwrap();
        // Chromium does not start as root with its sandbox.
        let flags = FLAGS
            .into_iter()
            .chain(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let capabilities = json!({
            "goog:chromeOptions": {"args": flags.collect::<Vec<_>>()},
            "goog:loggingPrefs": {"browser": "WARNING"},
        });
        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities(serde_json::from_value(capabilities).unwrap());
        let browser = Self {
            client: runtime.block_on(builder.connect(&url)).unwrap(),
            input,
            runtime,
            _driver: driver,
            _directory: directory,
        };
        browser.resize(1280, 900, 1.0);
        browser
    }

    /// Loads a page anew, as from a link that somebody has sent.
    pub(crate) fn open(&self, url: &str) {
        self.runtime.block_on(self.client.goto("about:blank")).unwrap();
        // A refused login is an error of the navigation. The next check of the screen shows what happened.
        self.runtime.block_on(self.client.goto(url)).ok();
    }

    pub(super) fn url(&self) -> String {
        self.runtime.block_on(self.client.current_url()).unwrap().into()
    }

    /// Runs the body of an async function in the page, and returns its result.
    pub(super) fn run(&self, script: &str, arguments: &[Value]) -> Value {
        let script = format!("return (async () => {{ {script} }})()");
        self.runtime
            .block_on(self.client.execute(&script, arguments.to_vec()))
            .unwrap()
    }

    /// Returns the text on the screen, with single spaces between its words.
    pub(super) fn text(&self) -> String {
        let text = self.run("return document.body?.innerText ?? ''", &[]);
        text.as_str().unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Waits until the screen has all these texts.
    #[track_caller]
    pub(crate) fn expect(&self, parts: &[&str]) {
        let has_all = || {
            let text = self.text();
            Ok(parts.iter().all(|part| text.contains(part)).then_some(()))
        };
        let found = wait::until(DEADLINE, "a text", has_all);
        assert!(
            found.is_ok(),
            "{parts:?} is not in: {}\n{:?}",
            self.text(),
            self.messages()
        );
    }

    /// Clicks the link or button with this text, or reaches it with Tab and presses Enter.
    #[track_caller]
    pub(crate) fn choose(&self, text: &str) {
        let check = |script: &str| self.run(&format!("{FIND} {script}"), &[json!(text)]) == true;
        let mark = "document.querySelector('[data-chosen]')?.removeAttribute('data-chosen');
            return find(arguments[0])?.toggleAttribute('data-chosen')";
        let chosen = wait::until(DEADLINE, text, || {
            if !check(mark) {
                return Ok(None);
            }
            if self.input == Input::Mouse {
                // A refresh removes the mark, which the next attempt sets again.
                let click = async { self.client.find(Locator::Css("[data-chosen]")).await?.click().await };
                return Ok(Some(self.runtime.block_on(click)?));
            }
            for _ in 0..TABS_MAX {
                if check("return document.activeElement === find(arguments[0])") {
                    self.press(&Key::Enter);
                    return Ok(Some(()));
                }
                self.press(&Key::Tab);
            }
            Ok(None)
        });
        assert!(chosen.is_ok(), "{chosen:?} in: {}", self.text());
    }

    /// Presses keys, wherever the focus is.
    pub(super) fn press(&self, keys: &str) {
        let strokes = keys
            .chars()
            .flat_map(|value| [KeyAction::Down { value }, KeyAction::Up { value }]);
        let actions = strokes.fold(KeyActions::new("keyboard".to_owned()), KeyActions::then);
        self.runtime.block_on(self.client.perform_actions(actions)).unwrap();
    }

    /// Types into the search field.
    pub(super) fn search(&self, text: &str) {
        match self.input {
            Input::Keyboard => self.press("/"),
            Input::Mouse => {
                let click = async { self.client.find(Locator::Id("search")).await?.click().await };
                self.runtime.block_on(click).unwrap();
            }
        }
        self.press(text);
    }

    /// Returns the text on the clipboard, by pasting it into a field of its own.
    pub(super) fn clipboard(&self) -> String {
        self.run(
            "document.body.appendChild(document.createElement('textarea')).focus({ preventScroll: true })",
            &[],
        );
        let paste = json!({"type": "keyDown", "commands": ["paste"]});
        self.devtools("Input.dispatchKeyEvent", &paste);
        let take = "const field = document.querySelector('textarea'); field.remove(); return field.value";
        self.run(take, &[]).as_str().unwrap().to_owned()
    }

    pub(super) fn resize(&self, width: u32, height: u64, scale: f64) {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": scale, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
    }

    /// Sets the theme of the system: `light` or `dark`.
    pub(super) fn prefer(&self, theme: &str) {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": theme}]});
        self.devtools("Emulation.setEmulatedMedia", &features);
    }

    pub(super) fn devtools(&self, command: &str, parameters: &Value) {
        let command = Extension("goog/cdp/execute", json!({"cmd": command, "params": parameters}));
        self.runtime.block_on(self.client.issue_cmd(command)).unwrap();
    }

    /// Returns the warnings and errors of the console since the last call. They include violations of the content
    /// security policy, and failed requests.
    pub(super) fn messages(&self) -> Vec<String> {
        let log = self.client.issue_cmd(Extension("se/log", json!({"type": "browser"})));
        let log = self.runtime.block_on(log).unwrap();
        let entries = log.as_array().unwrap().iter();
        entries
            .map(|entry| entry["message"].as_str().unwrap().to_owned())
            .collect()
    }

    /// Returns the findings of axe-core, with its best practices and WCAG 2.2.
    pub(super) fn accessibility_findings(&self) -> Value {
        if self.run("return !window.axe", &[]) == true {
            let axe = std::fs::read_to_string(std::env::var_os("KUIK_AXE").unwrap()).unwrap();
            self.runtime.block_on(self.client.execute(&axe, Vec::new())).unwrap();
        }
        let script = "const {violations} = await axe.run({preload: false, rules: {'target-size': {enabled: true}}});
            return violations.map(({id, nodes}) => [id, nodes[0].html, nodes[0].failureSummary])";
        self.run(script, &[])
    }

    pub(super) fn save_screenshot(&self, file: &Path) {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, self.runtime.block_on(self.client.screenshot()).unwrap()).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium would outlive its driver.
        self.runtime.block_on(self.client.clone().close()).ok();
    }
}
