//! A minimal HTTP/1.1 client, which takes as little CPU time as possible from the servers that it measures.

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::certificate::Certificate;

/// Size of one read, and the limit of a response's headers.
const BUFFER_BYTES: usize = 1024 * 1024;

/// The HTTP method of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Get,
    Head,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A persistent connection that repeats one request.
pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    authority: String,
    request: Vec<u8>,
    method: Method,
    buffer: Vec<u8>,
}

/// The lengths of a response's parts.
#[derive(Debug, PartialEq, Eq)]
struct Lengths {
    head: usize,
    body: u64,
}

impl Connection {
    /// Opens a connection without TLS.
    pub(crate) async fn open(url: &str, method: Method) -> Result<Self> {
        Self::open_with(url, method, None).await
    }

    /// Opens a connection, with TLS if the server has a `certificate`.
    pub(crate) async fn open_with(url: &str, method: Method, certificate: Option<&Certificate>) -> Result<Self> {
        let (_, rest) = url.split_once("://").context("a URL with a scheme")?;
        let (authority, path) = rest.split_once('/').context("a URL with a path")?;
        let tcp = TcpStream::connect(authority).await;
        let tcp = tcp.with_context(|| format!("connect to {authority}"))?;
        tcp.set_nodelay(true).context("set nodelay")?;
        let stream: Box<dyn Stream> = match certificate {
            Some(certificate) => {
                let name = tcp.peer_addr()?.ip().into();
                let tcp = BufReader::with_capacity(BUFFER_BYTES, tcp);
                let tls = certificate.connector.connect(name, tcp).await;
                Box::new(tls.with_context(|| format!("TLS handshake with {authority}"))?)
            }
            None => Box::new(tcp),
        };
        let mut connection = Self {
            stream,
            authority: authority.to_owned(),
            request: Vec::new(),
            method,
            buffer: vec![0; BUFFER_BYTES],
        };
        connection.set_path(path);
        Ok(connection)
    }

    /// Sets the path of the following requests, without its first slash.
    pub(crate) fn set_path(&mut self, path: &str) {
        let verb = match self.method {
            Method::Get => "GET",
            Method::Head => "HEAD",
        };
        let request = format!(
            "{verb} /{path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: bench\r\n\
             Accept: application/vnd.oci.image.manifest.v1+json\r\n\r\n",
            self.authority
        );
        self.request = request.into_bytes();
    }

    /// Sends one request and reads the complete response.
    pub(crate) async fn request(&mut self) -> Result<()> {
        self.download(u64::MAX, |_| ()).await.map(drop)
    }

    /// Sends one request, and passes the body to `take` until it ends or `enough_bytes` have come. Returns their number.
    pub(crate) async fn download(&mut self, enough_bytes: u64, mut take: impl FnMut(&[u8])) -> Result<u64> {
        self.stream.write_all(&self.request).await.context("send a request")?;
        self.stream.flush().await.context("send a request")?;
        let mut filled = 0;
        let lengths = loop {
            filled += self.read(filled).await?;
            if let Some(lengths) = lengths(&self.buffer[..filled], self.method)? {
                break lengths;
            }
        };
        take(&self.buffer[lengths.head..filled]);
        let mut received = (filled - lengths.head) as u64;
        while received < lengths.body.min(enough_bytes) {
            let n_bytes = self.read(0).await?;
            take(&self.buffer[..n_bytes]);
            received += n_bytes as u64;
        }
        ensure!(received <= lengths.body, "more bytes than the response has");
        Ok(received)
    }

    async fn read(&mut self, offset: usize) -> Result<usize> {
        let read = self.stream.read(&mut self.buffer[offset..]).await;
        let n_bytes = read.context("read a response")?;
        ensure!(n_bytes > 0, "the connection was closed, or the headers are too long");
        Ok(n_bytes)
    }
}

/// Returns the lengths of a response, if all its headers have arrived.
fn lengths(bytes: &[u8], method: Method) -> Result<Option<Lengths>> {
    let Some(head) = bytes
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .map(|at| at + 4)
    else {
        return Ok(None);
    };
    let text = std::str::from_utf8(&bytes[..head]).context("headers that are not text")?;
    ensure!(text.starts_with("HTTP/1.1 200 "), "answered {:?}", text.lines().next());
    if method == Method::Head {
        return Ok(Some(Lengths { head, body: 0 }));
    }
    let body = text.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length")
            .then(|| value.trim().parse().ok())?
    });
    let body = body.context("a response without a length")?;
    Ok(Some(Lengths { head, body }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_known_once_the_headers_are_complete() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
        let head = response.len() - 5;
        assert_eq!(lengths(response, Method::Get).unwrap(), Some(Lengths { head, body: 5 }));
        assert_eq!(
            lengths(response, Method::Head).unwrap(),
            Some(Lengths { head, body: 0 })
        );
        assert_eq!(lengths(&response[..20], Method::Get).unwrap(), None);
    }

    #[test]
    fn other_statuses_and_missing_lengths_are_errors() {
        assert!(lengths(b"HTTP/1.1 404 Not Found\r\n\r\n", Method::Get).is_err());
        assert!(lengths(b"HTTP/1.1 200 OK\r\n\r\n", Method::Get).is_err());
    }
}
