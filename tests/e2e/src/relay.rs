//! A TCP relay between a cache and its source registry that injects network faults and counts requests.
//!
//! It works on bytes, so it can be used with a real registry, and faults can start in the middle of a response.

mod pace;

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::Instant;

pub use pace::ConnectionLimit;
use pace::{Pace, SLACK};

/// Small enough for a steady flow at the rates that the tests use.
const CHUNK_BYTES: usize = 16 * 1024;

/// How often connections check whether the relay is closed.
const POLL: Duration = Duration::from_millis(100);

/// A network fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    #[default]
    None,
    /// Connections are accepted, but no data passes in either direction.
    Silence,
    /// Connections are closed immediately.
    Reset,
    /// Each connection is closed after this many bytes of responses.
    CutAfter(u64),
    /// Each connection hangs after this many bytes of responses.
    SilenceAfter(u64),
    /// In each connection, one bit is flipped in the byte of the responses at this offset.
    FlipBitAt(u64),
    /// Requests with this method whose path has this part do not reach the server. They get this status and XML error code.
    Respond {
        /// The method.
        method: &'static str,
        /// A part of the path.
        path: &'static str,
        /// The status of the response.
        status: u16,
        /// The error code in its body.
        code: &'static str,
    },
}

/// A relay to one address. Dropping it closes every connection.
#[derive(Debug)]
pub struct Relay {
    authority: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    target: String,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    fault: Fault,
    bytes_per_second: Option<u64>,
    connection_limit: Option<ConnectionLimit>,
    /// When the bandwidth, which all connections share, allows the next chunk.
    free_at: Instant,
    /// The first line of each request.
    requests: Vec<String>,
    answer_bytes: u64,
    closed: bool,
}

impl Relay {
    /// Starts a relay to `target` (`127.0.0.1:5000`).
    ///
    /// # Errors
    /// If no port is free.
    pub fn start(target: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").context("bind a relay")?;
        let authority = listener.local_addr().context("read the relay's address")?;
        let state = State {
            fault: Fault::None,
            bytes_per_second: None,
            connection_limit: None,
            free_at: Instant::now(),
            requests: Vec::new(),
            answer_bytes: 0,
            closed: false,
        };
        let shared = Arc::new(Shared {
            target: target.to_owned(),
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        let accepting = Arc::clone(&shared);
        thread::spawn(move || accept(&listener, &accepting));
        Ok(Self { authority, shared })
    }

    /// Returns the relay's base URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.authority)
    }

    /// Injects a fault from now on, also into open connections.
    pub fn set_fault(&self, fault: Fault) {
        self.shared.lock().fault = fault;
        self.shared.changed.notify_all();
    }

    /// Limits the bandwidth of all responses together; `None` removes the limit.
    pub fn set_rate(&self, bytes_per_second: Option<u64>) {
        self.shared.lock().bytes_per_second = bytes_per_second;
    }

    /// Limits each connection on its own, as the object stores of clouds do.
    pub fn set_connection_limit(&self, limit: ConnectionLimit) {
        self.shared.lock().connection_limit = Some(limit);
    }

    /// Returns the request lines so far that contain `part`.
    pub fn requests(&self, part: &str) -> Vec<String> {
        let state = self.shared.lock();
        let matches = state.requests.iter().filter(|line| line.contains(part));
        matches.cloned().collect()
    }

    /// Returns the number of forwarded response bytes so far, with headers.
    pub fn answer_bytes(&self) -> u64 {
        self.shared.lock().answer_bytes
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.lock().closed = true;
        self.shared.changed.notify_all();
        // Wakes the accepting thread. An error means that it has ended already.
        let _ = TcpStream::connect(self.authority);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no thread panics while it holds the relay's state")
    }

    /// Waits while the fault is silence. Returns false if the connection must be closed.
    fn may_pass(&self, passed: u64) -> bool {
        let mut state = self.lock();
        loop {
            match state.fault {
                _ if state.closed => return false,
                Fault::Reset => return false,
                Fault::CutAfter(limit) if passed >= limit => return false,
                Fault::Silence => {}
                Fault::SilenceAfter(limit) if passed >= limit => {}
                _ => return true,
            }
            state = self
                .changed
                .wait(state)
                .expect("no thread panics while it holds the relay's state");
        }
    }

    /// Counts bytes of a response and returns how long they take with the limited bandwidth.
    fn account(&self, bytes: u64) -> Duration {
        let mut state = self.lock();
        state.answer_bytes += bytes;
        let Some(rate) = state.bytes_per_second else {
            return Duration::ZERO;
        };
        let now = Instant::now();
        state.free_at = state.free_at.max(now - SLACK) + Duration::from_nanos(bytes * 1_000_000_000 / rate.max(1));
        state.free_at.saturating_duration_since(now)
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    while let Ok((client, _)) = listener.accept() {
        if shared.lock().closed {
            return;
        }
        let shared = Arc::clone(shared);
        // Failed connections are expected in tests of faults.
        thread::spawn(move || relay(&client, &shared).ok());
    }
}

fn relay(client: &TcpStream, shared: &Arc<Shared>) -> io::Result<()> {
    if !shared.may_pass(0) {
        return client.shutdown(Shutdown::Both);
    }
    let server = TcpStream::connect(&shared.target)?;
    for stream in [client, &server] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(POLL))?;
    }
    let (requests, sink) = (client.try_clone()?, server.try_clone()?);
    let for_requests = Arc::clone(shared);
    let forwarding = thread::spawn(move || forward_requests(&requests, &sink, &for_requests).ok());
    let result = forward_responses(&server, client, shared);
    let _ = client.shutdown(Shutdown::Both);
    let _ = server.shutdown(Shutdown::Both);
    let _ = forwarding.join();
    result
}

/// Finds the requests in the bytes of one connection.
#[derive(Default)]
struct RequestHeads {
    unread: Vec<u8>,
    /// The rest of the last request's body.
    body_bytes: usize,
}

impl RequestHeads {
    /// Returns the first line of each request whose head ends in these bytes.
    fn read(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        self.unread.extend_from_slice(bytes);
        loop {
            self.body_bytes -= self.unread.drain(..self.body_bytes.min(self.unread.len())).len();
            let Some(end) = self.unread.windows(4).position(|window| window == b"\r\n\r\n") else {
                return lines;
            };
            let head = String::from_utf8_lossy(self.unread.drain(..end + 4).as_slice()).into_owned();
            let length = |line: &str| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok();
            self.body_bytes = head.lines().find_map(length).unwrap_or(0);
            lines.extend(head.lines().next().map(str::to_owned));
        }
    }
}

fn forward_requests(mut from: &TcpStream, mut to: &TcpStream, shared: &Shared) -> io::Result<()> {
    let (mut heads, mut pace) = (RequestHeads::default(), Pace::new());
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let n = match read_some(&mut from, &mut buffer, shared)? {
            0 => return to.shutdown(Shutdown::Write),
            n => n,
        };
        let limit = shared.lock().connection_limit;
        for line in heads.read(&buffer[..n]) {
            thread::sleep(limit.map_or(Duration::ZERO, |limit| limit.latency));
            let mut state = shared.lock();
            let fault = state.fault;
            state.requests.push(line.clone());
            drop(state);
            if let Fault::Respond {
                method,
                path,
                status,
                code,
            } = fault
                && line.starts_with(method)
                && line.contains(path)
            {
                from.set_read_timeout(None)?;
                io::copy(&mut from.take(heads.body_bytes as u64), &mut io::sink())?;
                let head = format!("HTTP/1.1 {status} Injected\r\nconnection: close\r\netag: \"0\"\r\n\r\n");
                from.write_all(format!("{head}<Error><Code>{code}</Code></Error>").as_bytes())?;
                return to.shutdown(Shutdown::Both);
            }
        }
        if !shared.may_pass(0) {
            return Ok(());
        }
        pace.wait(n, limit);
        to.write_all(&buffer[..n])?;
    }
}

fn forward_responses(mut from: &TcpStream, mut to: &TcpStream, shared: &Shared) -> io::Result<()> {
    let (mut passed, mut pace) = (0_u64, Pace::new());
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let n = match read_some(&mut from, &mut buffer, shared)? {
            0 => return Ok(()),
            n => n,
        };
        if !shared.may_pass(passed) {
            return Ok(());
        }
        if let Fault::FlipBitAt(offset) = shared.lock().fault
            && let Some(byte) = offset
                .checked_sub(passed)
                .and_then(|at| buffer[..n].get_mut(usize::try_from(at).ok()?))
        {
            *byte ^= 1;
        }
        thread::sleep(shared.account(n as u64));
        let limit = shared.lock().connection_limit;
        pace.wait(n, limit);
        to.write_all(&buffer[..n])?;
        passed += n as u64;
    }
}

/// Reads some bytes. Returns 0 at the end of the stream, or if the relay is closed.
fn read_some(from: &mut &TcpStream, buffer: &mut [u8], shared: &Shared) -> io::Result<usize> {
    loop {
        match from.read(buffer) {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                if shared.lock().closed {
                    return Ok(0);
                }
            }
            result => return result,
        }
    }
}
