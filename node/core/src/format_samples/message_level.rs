//! Determines the oldest release that can decode a message.
//!
//! The levels come from the sample file, and not from the checks that decide what a node may send,
//! so a check that was forgotten cannot hide itself.

use std::collections::BTreeMap;

use raft::eraftpb::{Entry, EntryType, MessageType};
use serde::Serialize;

use super::samples::{Sample, TYPE_SAMPLES};
use super::tokens::{Token, for_each_token};
use crate::api::peer_message::{
    AdmissionMessage, PeerMessage, RaftSnapshotMessage, ReplicationMessage,
};
use crate::catalog::feature_level::FeatureLevel;
use crate::consensus::conf_change::MemberChange;
use crate::control::ControlCommand;
use crate::error::Error;
use crate::ids::GroupId;
use crate::log::command::Command;
use crate::store::record;

/// The level that a node must support to decode a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageLevel {
    /// The level.
    pub level: FeatureLevel,
    /// The part of the message that requires the level: a type, and its variant or field.
    pub cause: (&'static str, &'static str),
}

/// For each enum variant, the level of the first release that can decode it.
#[derive(Debug)]
pub struct VariantLevels(BTreeMap<(&'static str, &'static str), FeatureLevel>);

impl VariantLevels {
    /// Reads the levels from the checked-in samples.
    pub fn from_samples() -> Self {
        let samples = TYPE_SAMPLES.lines().filter_map(Sample::parse);
        let levels =
            samples.filter_map(|sample| Some((sample.name.split_once("::")?, sample.level)));
        Self(levels.collect())
    }

    /// Returns the level that `message` requires, including the log entries that it carries. A
    /// variant without a sample requires the newest level.
    pub fn of_message(&self, message: &PeerMessage) -> Result<MessageLevel, Error> {
        match message {
            PeerMessage::Forward { request, .. } => self.of_value(request),
            PeerMessage::ForwardResponse { result, .. } => self.of_value(result),
            PeerMessage::FastPath { message, .. } => self.of_value(message),
            PeerMessage::Pulse(_) => Ok(MessageLevel {
                level: FeatureLevel::PULSES,
                cause: ("PeerMessage", "Pulse"),
            }),
            PeerMessage::Raft { group, message }
                if message.msg_type() == MessageType::MsgAppend =>
            {
                highest(
                    message
                        .entries
                        .iter()
                        .map(|entry| self.of_entry(*group, entry)),
                )
            }
            PeerMessage::Replication { body, .. } => self.of_replication(body),
            PeerMessage::Relayed(relayed) => {
                let envelope = MessageLevel {
                    level: if relayed.is_short_of_space.is_some() {
                        FeatureLevel::RELAYED_SPACE
                    } else {
                        FeatureLevel::AGREED_TIME
                    },
                    cause: ("PeerMessage", "Relayed"),
                };
                Ok(envelope.max(self.of_message(&relayed.message)?))
            }
            PeerMessage::RaftSnapshot {
                body:
                    RaftSnapshotMessage::Page {
                        is_packed: true, ..
                    },
                ..
            } => Ok(MessageLevel {
                level: FeatureLevel::BULK_PAGES,
                cause: ("RaftSnapshotMessage", "Page"),
            }),
            PeerMessage::Raft { .. }
            | PeerMessage::RaftSnapshot {
                body:
                    RaftSnapshotMessage::Fetch { .. }
                    | RaftSnapshotMessage::Page { .. }
                    | RaftSnapshotMessage::Lost { .. },
                ..
            }
            | PeerMessage::Admission(
                AdmissionMessage::Hello { .. } | AdmissionMessage::HelloResponse { .. },
            ) => Ok(MessageLevel::default()),
        }
    }

    /// These messages have no samples. Each is listed, so that a new one does not compile without a level.
    fn of_replication(&self, message: &ReplicationMessage) -> Result<MessageLevel, Error> {
        let (level, variant) = match message {
            ReplicationMessage::Effects { effects, .. } => {
                return highest(effects.iter().map(|effect| self.of_value(&effect.content)));
            }
            ReplicationMessage::AntiEntropyCompareKeys { .. }
            | ReplicationMessage::AntiEntropyDifferences { .. } => {
                (FeatureLevel::KEY_COMPARISON, "AntiEntropyCompareKeys")
            }
            ReplicationMessage::AntiEntropyCopyKeys { .. }
            | ReplicationMessage::AntiEntropyCopied { .. } => {
                (FeatureLevel::BULK_PAGES, "AntiEntropyCopyKeys")
            }
            ReplicationMessage::CheckTombstones { .. } => {
                (FeatureLevel::TOMBSTONE_CHECK, "CheckTombstones")
            }
            ReplicationMessage::Subscribe { .. }
            | ReplicationMessage::NeedsAntiEntropy
            | ReplicationMessage::AntiEntropyOpen { .. }
            | ReplicationMessage::AntiEntropyOpened { .. }
            | ReplicationMessage::AntiEntropyHashes { .. }
            | ReplicationMessage::AntiEntropyRanges { .. }
            | ReplicationMessage::AntiEntropyFetch { .. }
            | ReplicationMessage::AntiEntropyStates { .. }
            | ReplicationMessage::AntiEntropyFetchOpIds { .. }
            | ReplicationMessage::AntiEntropyOpIds { .. }
            | ReplicationMessage::AntiEntropyLost { .. } => return Ok(MessageLevel::default()),
        };
        Ok(MessageLevel {
            level,
            cause: ("ReplicationMessage", variant),
        })
    }

    fn of_entry(&self, group: GroupId, entry: &Entry) -> Result<MessageLevel, Error> {
        if entry.entry_type() != EntryType::EntryNormal {
            let change: MemberChange = record::decode_body(&entry.context).map_err(corruption)?;
            return self.of_value(&change);
        }
        if entry.data.is_empty() {
            return Ok(MessageLevel::default());
        }
        if group == GroupId::CONTROL {
            return self.of_value(&ControlCommand::decode(&entry.data)?);
        }

        let command = Command::decode(&entry.data)?;
        let frame = command.agreed_ms.map(|_| MessageLevel {
            level: FeatureLevel::AGREED_TIME,
            cause: ("Command", "agreed_ms"),
        });
        Ok(self.of_value(&command)?.max(frame.unwrap_or_default()))
    }

    fn of_value(&self, value: &impl Serialize) -> Result<MessageLevel, Error> {
        let mut required = MessageLevel::default();
        for_each_token(value, &mut |token| {
            if let Token::Variant(name, variant) = token {
                let cause = (name, variant);
                let level = self.0.get(&cause).copied().unwrap_or(FeatureLevel::NEWEST);
                if level > required.level {
                    required = MessageLevel { level, cause };
                }
            }
        })
        .map_err(corruption)?;
        Ok(required)
    }
}

fn highest(
    mut levels: impl Iterator<Item = Result<MessageLevel, Error>>,
) -> Result<MessageLevel, Error> {
    levels.try_fold(MessageLevel::default(), |highest, next| {
        Ok(highest.max(next?))
    })
}

fn corruption(error: impl std::fmt::Display) -> Error {
    Error::Corruption {
        detail: error.to_string(),
    }
}
