//! A listener that hands over to another proxy without losing a connection.
//!
//! Closing a listener resets the connections in its queue, and the queue keeps filling while the kernel spreads
//! connections over all sockets that share the port. So a stopping proxy first finds the index of a socket where
//! another proxy answers. It makes the kernel send all new connections there, accepts the connections that were already
//! queued, and only then closes. The other proxy does not have to cooperate, and may be an older or newer version.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use distribution::Incoming;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::steering::{SocketIndex, steer_to};

/// Timeout of a probe. A healthy proxy answers in a millisecond.
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);
/// After a handover, the listener closes if no connection comes for this long: a handshake on loopback takes
/// microseconds.
const QUIET_AFTER_HANDOVER: Duration = Duration::from_millis(200);
/// How long the listener waits for a further connection if no other proxy takes over. Clients are then better off if
/// they are refused immediately, so this is only long enough to empty the queue.
const QUIET_WITHOUT_HANDOVER: Duration = Duration::from_millis(20);
const CLOSE_MAX: Duration = Duration::from_millis(100);
/// Maximum time to accept connections after a handover, in case the kernel ignores the filter.
const HANDOVER_MAX: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A request that every healthy proxy answers, whatever it has cached.
const PROBE: &[u8] = b"GET /v2/ HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";

/// A listener that may be handed over.
pub(super) struct Handover {
    listener: TcpListener,
    shared: bool,
    phase: Phase,
}

enum Phase {
    Serving,
    Probing(SocketIndex, Probe),
    /// Accepts queued connections, until none has arrived for `pause`.
    Settling {
        pause: Duration,
        by: Instant,
        /// The index and the address of the last probe. If this proxy got too little CPU time, the probe has timed out
        /// in this proxy's own queue.
        probe: Option<(SocketIndex, SocketAddr)>,
    },
    Over,
}

/// A connection of this proxy to its own port, to see which proxy gets it.
struct Probe {
    from: SocketAddr,
    /// Completes when another proxy has answered, or did not answer in time.
    answered: BoxFuture<'static, ()>,
}

impl Handover {
    /// Creates the listener. It is handed over if it is `shared`.
    pub(super) fn new(listener: TcpListener, shared: bool) -> Self {
        Self {
            listener,
            shared,
            phase: Phase::Serving,
        }
    }

    fn begin(&self) -> Phase {
        if self.shared {
            self.probe(SocketIndex(0))
        } else {
            Phase::closing()
        }
    }

    /// Probes which proxy has the socket at an index.
    fn probe(&self, index: SocketIndex) -> Phase {
        match steer_to(index, &self.listener).and_then(|()| Probe::start(self.listener.local_addr()?)) {
            Ok(probe) => Phase::Probing(index, probe),
            Err(error) => {
                tracing::warn!(%error, "handover failed, closing the listener");
                Phase::closing()
            }
        }
    }

    /// Handles a probe that came back to this proxy: another proxy is at the next index, or there is none.
    fn probe_returned(&self, index: SocketIndex) -> Phase {
        if index == SocketIndex(0) {
            self.probe(SocketIndex(1))
        } else {
            Phase::closing()
        }
    }
}

impl Phase {
    fn handing_over(index: SocketIndex, probe: &Probe) -> Self {
        Self::Settling {
            pause: QUIET_AFTER_HANDOVER,
            by: Instant::now() + HANDOVER_MAX,
            probe: Some((index, probe.from)),
        }
    }

    fn closing() -> Self {
        Self::Settling {
            pause: QUIET_WITHOUT_HANDOVER,
            by: Instant::now() + CLOSE_MAX,
            probe: None,
        }
    }
}

impl Probe {
    fn start(to: SocketAddr) -> io::Result<Self> {
        let socket = if to.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }?;
        socket.bind(SocketAddr::new(to.ip(), 0))?;
        let from = socket.local_addr()?;
        let request = async move {
            let mut stream = socket.connect(to).await?;
            stream.write_all(PROBE).await?;
            stream.read_u8().await
        };
        let answered = timeout(ANSWER_DEADLINE, request).map(|outcome| match outcome {
            Ok(Ok(_byte)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "no other proxy answers on the shared port"),
            Err(_elapsed) => tracing::warn!("the other proxy does not answer yet"),
        });
        Ok(Self {
            from,
            answered: answered.boxed(),
        })
    }
}

impl Incoming for Handover {
    async fn accept(&mut self) -> io::Result<TcpStream> {
        self.listener.accept().await.map(|(stream, _client)| stream)
    }

    async fn accept_last(&mut self) -> Option<TcpStream> {
        loop {
            let next = match &mut self.phase {
                Phase::Serving => self.begin(),
                Phase::Probing(index, probe) => {
                    let index = *index;
                    tokio::select! {
                        accepted = self.listener.accept() => match accepted {
                            Ok((_ours, from)) if from == probe.from => self.probe_returned(index),
                            Ok((stream, _client)) => return Some(stream),
                            Err(error) => {
                                pause_after(&error).await;
                                continue;
                            }
                        },
                        () = &mut probe.answered => {
                            tracing::info!("handing over to another proxy");
                            Phase::handing_over(index, probe)
                        }
                    }
                }
                Phase::Settling { pause, by, probe } => {
                    let until = (Instant::now() + *pause).min(*by);
                    match timeout_at(until, self.listener.accept()).await {
                        Ok(Ok((_ours, from)))
                            if let Some((index, address)) = *probe
                                && from == address =>
                        {
                            self.probe_returned(index)
                        }
                        Ok(Ok((stream, _client))) => return Some(stream),
                        Ok(Err(error)) => {
                            pause_after(&error).await;
                            continue;
                        }
                        Err(_elapsed) => Phase::Over,
                    }
                }
                Phase::Over => return None,
            };
            self.phase = next;
        }
    }
}

/// Pauses after a failed `accept`, for example when the process is out of file descriptors or the connection was
/// already closed. An immediate retry would only use CPU.
async fn pause_after(error: &io::Error) {
    tracing::debug!(%error, "accept failed");
    sleep(ACCEPT_RETRY_DELAY).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::BoundSocket;

    fn listen(address: SocketAddr) -> TcpListener {
        BoundSocket::bind(address, true).unwrap().listen().unwrap()
    }

    #[tokio::test]
    async fn proxy_that_gets_no_cpu_time_during_its_probe_does_not_hand_over_to_itself() {
        let old = listen("127.0.0.1:0".parse().unwrap());
        let address = old.local_addr().unwrap();
        let _queued = [(); 64].map(|()| std::net::TcpStream::connect(address).unwrap());
        let new = listen(address);

        let mut old = Handover::new(old, true);
        old.accept_last().await.unwrap();
        sleep(ANSWER_DEADLINE).await;
        while old.accept_last().await.is_some() {}

        let client = TcpStream::connect(address).await.unwrap().local_addr().unwrap();
        let is_accepted = async { while new.accept().await.unwrap().1 != client {} };
        let is_accepted = timeout(HANDOVER_MAX, is_accepted).await.is_ok();
        assert!(
            is_accepted,
            "the connection waits at the listener that is about to close"
        );
    }
}
