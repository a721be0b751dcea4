//! The content of a log entry: a command with its request id and time.

use minicbor::{Decode, Encode};

use crate::codec::{self, DecodeError};
use crate::command::{Command, NewerCommand};
use crate::feature_level::FeatureLevel;
use crate::id::RequestId;

/// First byte of every envelope; another value is another format.
const FORMAT_VERSION: u8 = 1;

/// A command on its way through the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Id of the request; a retry has the same one.
    pub request: RequestId,
    /// The leader's time in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The command to apply.
    pub command: Command,
}

#[derive(Encode, Decode)]
struct EncodedEnvelope {
    #[n(0)]
    request: RequestId,
    #[n(1)]
    now_ms: u64,
    #[n(2)]
    feature_level: FeatureLevel,
    #[cbor(n(3), with = "minicbor::bytes")]
    command: Vec<u8>,
}

impl Envelope {
    /// Returns the bytes for the log.
    pub fn encode(&self) -> Vec<u8> {
        let encoded = EncodedEnvelope {
            request: self.request,
            now_ms: self.now_ms,
            feature_level: self.command.feature_level(),
            command: self.command.encode(),
        };
        [&[FORMAT_VERSION], codec::to_vec(&encoded).as_slice()].concat()
    }

    /// Decodes what [`Envelope::encode`] returned. A command above the feature level that this version supports becomes
    /// [`Command::Newer`], so that a node too old to decode it rejects it as the other nodes do.
    ///
    /// # Errors
    /// [`DecodeError`] for anything else. A node that finds such an entry in its log must stop.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let body = match bytes.split_first() {
            Some((&FORMAT_VERSION, body)) => body,
            _ => return Err(DecodeError::new("envelope", "unknown format version")),
        };
        let encoded: EncodedEnvelope = codec::from_slice("envelope", body)?;
        Ok(Self {
            request: encoded.request,
            now_ms: encoded.now_ms,
            command: command_of(encoded.feature_level, encoded.command)?,
        })
    }
}

fn command_of(feature_level: FeatureLevel, bytes: Vec<u8>) -> Result<Command, DecodeError> {
    if feature_level > FeatureLevel::SUPPORTED {
        return Ok(Command::Newer(NewerCommand { feature_level, bytes }));
    }
    let command = Command::decode(&bytes)?;
    if command.feature_level() != feature_level {
        return Err(DecodeError::new("envelope", "feature level is not that of its command"));
    }
    Ok(command)
}
