//! Peer exchange: the messages between a proxy and the cache node that tracks a swarm.
//!
//! A *swarm* is the proxies of one zone that download the same blob. A proxy joins with [`JOIN_HEADER`] in its request
//! for the blob. The cache node responds with the bytes, or refers the proxy to the swarm with status 300 and
//! [`SIZE_HEADER`]. Every member then sends [`Report`]s, and gets an [`Assignment`] for each. Older cache nodes ignore
//! the header, and answer a report with 404.

use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};

/// Request header with a [`Join`], as JSON.
pub const JOIN_HEADER: &str = "x-kuik-swarm";
/// Header of a referral with the length of the blob.
pub const SIZE_HEADER: &str = "x-kuik-size";
/// Path to which a member posts a [`Report`].
pub const REPORT_PATH: &str = "/kuik/v1/swarm";

/// Length of the parts that have a hash each.
pub const CHUNK_BYTES: u64 = 1 << 20;
/// The lengths of blobs that have swarms. A smaller blob is sent before a tree could form, and the hashes of the largest
/// take 2 MiB.
pub const BLOB_BYTES: RangeInclusive<u64> = 4 * CHUNK_BYTES..=65_536 * CHUNK_BYTES;
/// Maximum number of hashes in an [`Assignment`]. They last a second at 1 GB/s.
pub const HASHES_MAX: usize = 1024;
/// Maximum number of children of a member, and of readers of a cache node.
pub const FAN_OUT_MAX: u8 = 16;

/// Interval between the reports of a member.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A member reports early if its parent has sent nothing for this long.
pub const STALL_TIMEOUT: Duration = Duration::from_millis(500);
/// A member that gets no chunk from peers for this long reads from a cache node, whatever its assignment says.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// A member *waits* if it spends more than this share of its time waiting for its supplier, not for its runtime.
pub const WAITING_SHARE: f64 = 0.15;
/// How long a member is given children after it has finished.
pub const OFFERED_FOR: Duration = Duration::from_secs(60);

/// Identifies one download of one proxy. The proxy serves the blob to whoever knows the ticket, so `Debug` hides it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Ticket(u128);

impl Ticket {
    /// Returns a ticket that nobody can guess; `None` if the operating system provides no random numbers.
    pub fn random() -> Option<Self> {
        let mut bytes = [0; 16];
        SystemRandom::new().fill(&mut bytes).ok()?;
        Some(Self(u128::from_be_bytes(bytes)))
    }

    /// Returns a ticket for a simulation.
    pub const fn numbered(number: usize) -> Self {
        Self(number as u128)
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket")
    }
}

impl From<Ticket> for String {
    fn from(ticket: Ticket) -> Self {
        format!("{:032x}", ticket.0)
    }
}

impl FromStr for Ticket {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

impl TryFrom<String> for Ticket {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// A member, as it describes itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// Identifies the member.
    pub ticket: Ticket,
    /// The zone of its node; empty if unknown.
    pub zone: String,
    /// Its peer port; `None` if it only receives.
    pub address: Option<SocketAddr>,
    /// The number of children that it takes. The first member's number also applies to the cache node.
    pub fan_out: u8,
}

/// The state of a member. It has everything that another cache node needs to take over the swarm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The repository, as `host/name`.
    pub repository: String,
    /// The digest of the blob.
    pub digest: String,
    /// The member.
    pub member: Join,
    /// How its download is going.
    pub progress: Progress,
    /// The bytes that peers have sent it so far.
    pub peer_bytes: u64,
    /// The first chunk for which it wants a hash; `None` if it wants none.
    pub hashes_from: Option<u64>,
}

/// How a download is going.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The member that it reads from, or that has just failed; `None` for a cache node.
    pub parent: Option<Ticket>,
    /// The bytes that it has received.
    pub offset: u64,
    /// See [`WAITING_SHARE`].
    pub waits: bool,
    /// Whether it has given up on peers.
    pub refuses_parents: bool,
    /// What has happened since its last report.
    pub event: Option<Event>,
}

/// A change that a member reports immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// The parent was unreachable, refused, broke off or sent a wrong chunk.
    ParentFailed,
    /// The member reads from a cache node after [`PEER_TIMEOUT`].
    TimedOut,
    /// The member has the complete blob.
    Finished,
    /// The download was cancelled or has failed.
    Left,
}

/// The response to a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Where to read from; `None` to keep a parent that this cache node does not know.
    pub supplier: Option<Supplier>,
    /// The BLAKE3 hashes of the chunks from [`Report::hashes_from`] on, in hexadecimal, as far as they are known.
    pub hashes: Vec<String>,
    /// Whether the hashes are those of verified bytes, and not of a fill that may still turn out wrong.
    pub verified: bool,
    /// Whether the cache node is fetching the blob, and has come as far as the member. No parent is then ahead of it.
    pub filling: bool,
    /// The pause before a member asks for more hashes. It grows with the swarm.
    pub ask_again_ms: u64,
}

/// Where a member reads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Supplier {
    /// A cache node.
    CacheNode,
    /// Another member.
    Peer(Parent),
}

/// A member that serves another one, at `GET /v2/<ticket>/blobs/<digest>` on its peer port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    /// Its peer port.
    pub address: SocketAddr,
    /// The ticket of its download.
    pub ticket: Ticket,
}

/// Where the members of swarms got their bytes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchanged {
    /// Bytes from cache nodes.
    pub cache_node_bytes: u64,
    /// Bytes from other proxies.
    pub peer_bytes: u64,
}

impl std::iter::Sum for Exchanged {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            cache_node_bytes: sum.cache_node_bytes.saturating_add(one.cache_node_bytes),
            peer_bytes: sum.peer_bytes.saturating_add(one.peer_bytes),
        })
    }
}
