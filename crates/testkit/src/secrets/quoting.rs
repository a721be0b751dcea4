//! A registry that rejects every request and repeats the credentials that it received, as some do to be helpful.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;

use super::Hosts;

/// The token that its token server issues, and that the registry also repeats.
const TOKEN: &str = "Tok3n-of.the-Canary";
/// The credentials for it: a password, a token as the user name, a short password, and both kinds of tokens.
const CREDENTIALS: [&str; 5] = [
    r#"{"username": "alice", "password": "Canary+84/secret"}"#,
    r#"{"username": "Canary-of+user/7", "password": "x"}"#,
    r#"{"username": "al", "password": "pw~1"}"#,
    r#"{"identitytoken": "Id3ntity+of/Canary"}"#,
    r#"{"registrytoken": "R3gistry+of/Canary"}"#,
];
const SECRETS: [&str; 7] = [
    "Canary+84/secret",
    "Canary-of+user/7",
    "pw~1",
    "al:pw~1",
    "Id3ntity+of/Canary",
    "R3gistry+of/Canary",
    TOKEN,
];
/// How clients log in: at the registry, with a token that the registry then rejects, or at its token server, which
/// rejects the login.
const PROOFS: [&str; 3] = ["basic", "bearer", "token-server"];
/// The statuses with which it rejects requests.
const STATUSES: [u16; 6] = [400, 401, 403, 404, 451, 500];
/// The forms in which it repeats the credentials.
const SPELLINGS: [&str; 4] = ["header", "encoded", "decoded", "password"];
/// The timeout after which a client that sends nothing counts as disconnected.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// A registry that rejects every request. It listens until it is dropped.
///
/// It is also an HTTP proxy that rejects every `CONNECT`, and repeats the credentials in the same way.
pub struct QuotingRegistry {
    /// The address of the registry, and another one to which its challenges lead.
    addresses: [SocketAddr; 2],
    has_ended: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl QuotingRegistry {
    /// Starts the registry on free ports of 127.0.0.1 and 127.0.0.2.
    ///
    /// # Errors
    /// Fails if there are none.
    pub fn start() -> io::Result<Self> {
        let own = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let other = TcpListener::bind((Ipv4Addr::new(127, 0, 0, 2), 0))?;
        let addresses = [own.local_addr()?, other.local_addr()?];
        let has_ended = Arc::<AtomicBool>::default();
        let listen = |listener: TcpListener| {
            let has_ended = Arc::clone(&has_ended);
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    if has_ended.load(Ordering::Relaxed) {
                        return;
                    }
                    // Writing fails if the client disconnects early.
                    std::thread::spawn(move || drop(answer(stream, addresses)));
                }
            })
        };
        Ok(Self {
            threads: [own, other].map(listen).into(),
            addresses,
            has_ended,
        })
    }

    /// Returns the address of the registry.
    pub fn address(&self) -> SocketAddr {
        self.addresses[0]
    }

    /// Returns hosts that are all at this address, and reject every kind of credentials in every way.
    pub fn hosts(&self) -> Hosts {
        let mut hosts = Hosts::default();
        let mut entries = Vec::new();
        for (number, credential) in CREDENTIALS.iter().enumerate() {
            for proof in PROOFS {
                for status in STATUSES {
                    for spelling in SPELLINGS {
                        let name = format!("{proof}-{status}-{spelling}-{number}.test");
                        entries.push(format!("{name:?}: {credential}"));
                        let url = format!("http://{}/{proof}/{status}/{spelling}", self.address());
                        hosts.add(name, &url, "");
                    }
                }
            }
        }
        hosts.credentials = format!("{{\"auths\": {{{}}}}}", entries.join(",\n"));
        hosts.secrets = SECRETS.map(str::to_owned).into();
        hosts
    }
}

impl Drop for QuotingRegistry {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
        for (address, thread) in self.addresses.iter().zip(self.threads.drain(..)) {
            // Wakes the thread.
            drop(TcpStream::connect(address));
            drop(thread.join());
        }
    }
}

/// The parts of a request that decide the response.
struct Request {
    method: String,
    path: String,
    authorization: Option<String>,
    body: String,
}

fn answer(mut stream: TcpStream, [own, other]: [SocketAddr; 2]) -> io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let request = read(&mut stream)?;
    let parts: Vec<&str> = request.path.split('/').collect();
    let (proof, status, spelling) = match parts[..] {
        ["", proof, status, spelling, ..] => (proof, status, spelling),
        _ => ("basic", "403", "decoded"),
    };
    let is_token = request
        .path
        .split('?')
        .next()
        .is_some_and(|path| path.ends_with("/token"));
    let realm = format!("http://{own}/{proof}/{status}/{spelling}/token");
    let (status, challenge, document) = match (&request.authorization, proof) {
        (sent, _) if request.method == "CONNECT" => {
            let repeated = repeat(sent.as_deref().unwrap_or_default(), "decoded");
            (
                format!("407 {repeated}"),
                format!("Basic realm=\"{repeated}\""),
                error_document(&repeated),
            )
        }
        (_, "bearer") if is_token => {
            let document = format!("{{\"token\": \"{TOKEN}\", \"access_token\": \"{TOKEN}\"}}");
            ("200 OK".to_owned(), "Basic realm=\"token\"".to_owned(), document)
        }
        (None, "basic") => (
            "401 Unauthorized".to_owned(),
            "Basic realm=\"quoting\"".to_owned(),
            error_document("login required"),
        ),
        (None, _) if !is_token => {
            let challenge = format!("Bearer realm=\"{realm}\",service=\"quoting\"");
            (
                "401 Unauthorized".to_owned(),
                challenge,
                error_document("login required"),
            )
        }
        (sent, _) => {
            let repeated = match sent {
                Some(sent) => repeat(sent, spelling),
                None => percent_decode_str(&request.body).decode_utf8_lossy().into_owned(),
            };
            // A challenge that leads to another server, with the credentials in its URL.
            let challenge =
                format!("Bearer realm=\"http://{other}/{repeated}?login={repeated}\",service=\"{repeated}\"");
            (format!("{status} {repeated}"), challenge, error_document(&repeated))
        }
    };
    let body = if request.method == "HEAD" { "" } else { &document };
    write!(
        stream,
        "HTTP/1.1 {status}\r\nWWW-Authenticate: {challenge}\r\nProxy-Authenticate: {challenge}\r\nWarning: 299 - \
         \"{challenge}\"\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        document.len(),
    )
}

fn error_document(repeated: &str) -> String {
    let entry =
        serde_json::json!({ "code": "DENIED", "message": format!("no access: {repeated}"), "detail": repeated });
    serde_json::json!({ "errors": [entry], "message": repeated }).to_string()
}

/// Returns the value of an `Authorization` header, or the part of it that some registries repeat.
fn repeat(sent: &str, spelling: &str) -> String {
    let encoded = sent.split_once(' ').map_or(sent, |(_, encoded)| encoded);
    let decoded = STANDARD.decode(encoded).ok();
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let decoded = decoded.unwrap_or_else(|| encoded.to_owned());
    match spelling {
        "header" => sent.to_owned(),
        "encoded" => encoded.to_owned(),
        "password" => decoded
            .split_once(':')
            .map_or(decoded.as_str(), |(_, password)| password)
            .to_owned(),
        _ => decoded,
    }
}

fn read(stream: &mut TcpStream) -> io::Result<Request> {
    let mut read = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let text = String::from_utf8_lossy(&read).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let header = |name: &str| {
                let lines = head.lines().filter_map(|line| line.split_once(": "));
                let mut values = lines
                    .filter(|(key, _)| key.eq_ignore_ascii_case(name))
                    .map(|(_, value)| value);
                values.next().map(str::to_owned)
            };
            let length = header("content-length").and_then(|length| length.parse().ok());
            if body.len() >= length.unwrap_or(0) {
                let mut words = head.split(' ').map(str::to_owned);
                return Ok(Request {
                    method: words.next().unwrap_or_default(),
                    path: words.next().unwrap_or_default(),
                    authorization: header("authorization").or_else(|| header("proxy-authorization")),
                    body: body.to_owned(),
                });
            }
        }
        match stream.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            n_bytes => read.extend_from_slice(&buffer[..n_bytes]),
        }
    }
}
