//! The commands that were added after [`Command`] was released. [`Command::Newer`] carries them.

use minicbor::{Decode, Encode};
use oci::{Digest, ImageReference};

use super::{Command, NewerCommand};
use crate::codec::{self, DecodeError};
use crate::feature_level::FeatureLevel;
use crate::record::Recall;

/// Maximum number of recalls that one command puts or lifts.
pub const RECALLS_AT_ONCE_MAX: usize = 200;
/// Maximum length of the reason of a recall, and of its repository.
pub const RECALL_TEXT_BYTES_MAX: usize = 1024;

/// A further change of the state. Its numbers begin at 1000, so that no [`Command`] has the same bytes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum ExtendedCommand {
    /// Records recalls. A digest that is already recalled keeps its time and its children.
    #[n(1000)]
    PutRecalls(#[n(0)] Vec<Recall>),
    /// Ends the recalls of these digests.
    #[n(1001)]
    LiftRecalls(#[cbor(n(0), with = "crate::codec::text")] Vec<Digest>),
    /// Records pulls like [`NoteUsage::used`](super::NoteUsage::used), but cancels no removal. An image may be removed
    /// while its pull is being recorded, and then stays removed.
    #[n(1002)]
    NotePulls(#[cbor(n(0), with = "crate::codec::text")] Vec<ImageReference>),
}

impl ExtendedCommand {
    fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::PutRecalls(_) | Self::LiftRecalls(_) | Self::NotePulls(_) => FeatureLevel::RECALLS,
        }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::PutRecalls(_) => "put_recalls",
            Self::LiftRecalls(_) => "lift_recalls",
            Self::NotePulls(_) => "note_pulls",
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::from_slice("command", bytes)
    }
}

impl From<ExtendedCommand> for Command {
    fn from(command: ExtendedCommand) -> Self {
        Self::Newer(NewerCommand {
            feature_level: command.feature_level(),
            bytes: codec::to_vec(&command),
        })
    }
}

impl NewerCommand {
    /// Returns the command if this version supports it.
    pub fn extended(&self) -> Option<ExtendedCommand> {
        let command = ExtendedCommand::decode(&self.bytes).ok();
        command.filter(|command| command.feature_level() == self.feature_level)
    }
}
