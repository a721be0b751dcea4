//! The TCP options of a node's ports. Accepted connections inherit them.

use socket2::SockRef;
use tokio::net::TcpListener;

/// Limit of the bytes that wait in a socket before they are sent. With the default of megabytes, a node would notice a
/// second late that a client's connection is congested, and copies of a blob could not yield to that client.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// A kernel that lacks the option only shows congestion later.
pub(super) fn limit_unsent_bytes(listener: &TcpListener) {
    SockRef::from(listener).set_tcp_notsent_lowat(UNSENT_BYTES_MAX).ok();
}

/// Replaces BBR by CUBIC, or else by Reno, which needs no privileges. After congestion, BBR can pause a connection for half
/// a minute, and a client cannot tell that from a slow source registry.
pub(super) fn avoid_bbr(listener: &TcpListener) {
    let socket = SockRef::from(listener);
    let uses_bbr = socket.tcp_congestion().is_ok_and(|name| name.starts_with(b"bbr"));
    if uses_bbr && socket.set_tcp_congestion(b"cubic").is_err() {
        socket.set_tcp_congestion(b"reno").ok();
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    /// Returns the congestion control of an accepted connection; `None` if the kernel refuses `default`.
    async fn accepted_with(default: &str) -> Option<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        SockRef::from(&listener).set_tcp_congestion(default.as_bytes()).ok()?;
        avoid_bbr(&listener);
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let name = String::from_utf8(SockRef::from(&accepted).tcp_congestion().unwrap()).unwrap();
        Some(name.trim_end_matches('\0').to_owned())
    }

    #[tokio::test]
    async fn only_bbr_is_replaced() {
        assert_eq!(accepted_with("reno").await.as_deref(), Some("reno"));
        assert_ne!(accepted_with("bbr").await.as_deref(), Some("bbr"));
    }
}
