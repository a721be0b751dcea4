//! `kuik top`: the views of the page, live in a terminal.
//!
//! [`controls`] turns keys into a selection, [`data`] fetches the reports for it, and [`draw`] draws both. A key never
//! waits for the cluster.

mod controls;
mod data;
mod draw;
mod overview;
mod prefetches;
mod tables;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use daemon::runtime::Failure;
use daemon::shutdown::{Cause, Ended, GRACE_DEFAULT, Phase, Shutdown};
use proto::traffic::Period;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{self, Event, KeyEvent, KeyEventKind};
use ratatui::{DefaultTerminal, Terminal};
use reports::monitor::Monitor;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::args::ClusterArguments;
use crate::output::console;
use crate::target::query::RunningCluster;
use controls::{Controls, Flow, Subject, View};
use data::Data;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The screen is also drawn this often, so that ages advance and a new size of the terminal is noticed.
const REDRAW_INTERVAL: Duration = Duration::from_millis(500);
/// Columns and lines of the frame that `--once` prints.
const ONCE_SIZE: (u16, u16) = (120, 40);
/// Keys that wait for the screen. Pasted text has many.
const KEYS_MAX: usize = 256;

#[derive(Debug, Args)]
pub(crate) struct TopArguments {
    /// The view to begin with; the keys 1 to 5 switch between them
    #[arg(value_enum, default_value_t)]
    view: View,
    /// Print one frame and exit, as when the output is not a terminal
    #[arg(long)]
    once: bool,
    /// Period of the hit rate and the bytes saved
    #[arg(long, default_value = "1h", value_parser = period_parser())]
    period: Period,
    #[command(flatten)]
    cluster: ClusterArguments,
}

fn period_parser() -> impl TypedValueParser<Value = Period> {
    PossibleValuesParser::new(Period::ALL.map(Period::name)).try_map(|name| name.parse::<Period>())
}

pub(crate) async fn run(arguments: TopArguments) -> Result<Ended, Failure> {
    let shutdown = Shutdown::new();
    let tasks = shutdown.tasks(Phase::Work);
    let running = RunningCluster::follow(&arguments.cluster, tasks)
        .await
        .map_err(Failure::failed)?;
    let monitor = Monitor::start((*running).clone(), tasks);
    let controls = Controls::new(arguments.view, arguments.period);
    let shown = if arguments.once || !io::stdout().is_terminal() {
        print_once(&monitor, controls).await
    } else {
        shutdown.begin_on_signals().map_err(Failure::failed)?;
        let mut terminal = ratatui::try_init().map_err(Failure::failed)?;
        let showing = show(&mut terminal, &monitor, controls);
        let shown = shutdown.begun_token().run_until_cancelled_owned(showing).await;
        ratatui::restore();
        shown.unwrap_or(Ok(())).map_err(Failure::failed)
    };
    shutdown.begin(Cause::Requested("done"));
    let ended = shutdown.run(GRACE_DEFAULT).await;
    shown.map(|()| ended)
}

async fn print_once(monitor: &Monitor, mut controls: Controls) -> Result<(), Failure> {
    monitor.all_images().await.map_err(Failure::failed)?;
    let data = Data::fetch(monitor, controls.subject())
        .await
        .map_err(Failure::failed)?;
    console::print(&frame(&mut controls, &Some(Ok(data)), ONCE_SIZE)).map_err(Failure::failed)
}

/// Returns a frame as text, without the line of keys and without empty lines at its end.
fn frame(controls: &mut Controls, data: &data::Latest, (width, height): (u16, u16)) -> String {
    let Ok(mut terminal) = Terminal::new(TestBackend::new(width, height));
    let Ok(drawn) = terminal.draw(|frame| draw::draw(frame, controls, data));
    let lines = drawn.buffer.content.chunks(width.into()).take(usize::from(height) - 1);
    let lines = lines.map(|cells| cells.iter().map(|cell| cell.symbol()).collect::<String>());
    let text: String = lines.map(|line| line.trim_end().to_owned() + "\n").collect();
    text.trim_end().to_owned() + "\n"
}

/// Draws until the user quits.
async fn show(terminal: &mut DefaultTerminal, monitor: &Monitor, mut controls: Controls) -> io::Result<()> {
    let (subject, subjects) = watch::channel(controls.subject());
    let (latest, mut data) = watch::channel(None);
    let mut keys = read_keys()?;
    let drawing = async {
        loop {
            terminal.draw(|frame| draw::draw(frame, &mut controls, &data.borrow_and_update()))?;
            tokio::select! {
                key = keys.recv() => match key.map_or(Flow::Quit, |key| controls.press(key)) {
                    Flow::Quit => return Ok(()),
                    Flow::Continue if *subject.borrow() == controls.subject() => {}
                    Flow::Continue => drop(subject.send_replace(controls.subject())),
                },
                _ = timeout(REDRAW_INTERVAL, data.changed()) => {}
            }
        }
    };
    tokio::select! {
        ended = drawing => ended,
        () = refresh(monitor, subjects, latest) => Ok(()),
    }
}

/// Fetches the reports regularly, and whenever the subject changes. Never returns.
async fn refresh(monitor: &Monitor, mut subjects: watch::Receiver<Subject>, latest: watch::Sender<data::Latest>) {
    loop {
        let subject = subjects.borrow_and_update().clone();
        latest.send_replace(Some(Data::fetch(monitor, subject).await));
        let _elapsed = timeout(REFRESH_INTERVAL, subjects.changed()).await;
    }
}

/// Reads keys in a thread, which ends with the process or the terminal.
fn read_keys() -> io::Result<mpsc::Receiver<KeyEvent>> {
    let (sender, keys) = mpsc::channel(KEYS_MAX);
    std::thread::Builder::new().name("keys".to_owned()).spawn(move || {
        while let Ok(event) = event::read() {
            if let Event::Key(key) = event
                && key.kind != KeyEventKind::Release
                && sender.blocking_send(key).is_err()
            {
                return;
            }
        }
    })?;
    Ok(keys)
}

#[cfg(test)]
mod tests;
