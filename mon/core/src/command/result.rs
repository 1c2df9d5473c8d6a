//! Results of commands, and their encoding.

use pando_proto::{ClientId, Epoch, Ino, OsdId, SubtreeId};

use super::{CommandError, decode_message, encode_message};
use crate::map::Decision;

/// Result of a successful command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandResult {
    /// Epoch of the first map that contains the effect of the command, or a later one.
    pub epoch: Epoch,
    /// Further result, depending on the command.
    pub value: CommandValue,
}

/// Further result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandValue {
    /// The command has no further result.
    Done,
    /// Id of an OSD, and the incarnation of its process.
    Osd(OsdId, u64),
    /// Incarnation of a rank's process.
    Rank(u64),
    /// Client id of a session.
    Client(ClientId),
    /// First number and length of a range of inode numbers.
    Inos(Ino, u64),
    /// Id of a new subtree.
    Subtree(SubtreeId),
    /// Id of a move; 0 if the subtree already belongs to the destination.
    Move(u64),
    /// Decision about a transaction, made by this command or an earlier one.
    Decided(Decision),
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct ResultMessage {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(uint64, tag = "3")]
    first: u64,
    #[prost(uint64, tag = "4")]
    second: u64,
}

impl CommandResult {
    /// Encodes the result for another mon.
    pub fn to_bytes(&self) -> Vec<u8> {
        let (kind, first, second) = match self.value {
            CommandValue::Done => (0, 0, 0),
            CommandValue::Osd(id, incarnation) => (1, u64::from(id.0), incarnation),
            CommandValue::Rank(incarnation) => (2, incarnation, 0),
            CommandValue::Client(id) => (3, id.0, 0),
            CommandValue::Inos(first, count) => (4, first.0, count),
            CommandValue::Subtree(id) => (5, id.0, 0),
            CommandValue::Move(id) => (6, id, 0),
            CommandValue::Decided(decision) => (7, decision.number(), 0),
        };
        encode_message(&ResultMessage { epoch: self.epoch.0, kind, first, second })
    }

    /// Decodes a result from another mon.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CommandError> {
        let message: ResultMessage = decode_message(bytes)?;
        let value = match message.kind {
            0 => CommandValue::Done,
            1 => {
                let id = u32::try_from(message.first).map_err(|_| CommandError::Unreadable)?;
                CommandValue::Osd(OsdId(id), message.second)
            }
            2 => CommandValue::Rank(message.first),
            3 => CommandValue::Client(ClientId(message.first)),
            4 => CommandValue::Inos(Ino(message.first), message.second),
            5 => CommandValue::Subtree(SubtreeId(message.first)),
            6 => CommandValue::Move(message.first),
            7 => CommandValue::Decided(Decision::from_number(message.first).ok_or(CommandError::Unreadable)?),
            _ => return Err(CommandError::Unreadable),
        };
        Ok(Self { epoch: Epoch(message.epoch), value })
    }
}
