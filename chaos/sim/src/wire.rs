//! Encodes and decodes the postcard payloads of messages between nodes, as the server's links do.
//!
//! A field that is not encoded therefore does not arrive, and a node cannot receive what its release
//! could not decode. The protobuf envelope around the payloads is not simulated.

use std::sync::LazyLock;

use meridian_causal::Content;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::format_samples::VariantLevels;
use meridian_core::store::record::{self, RecordError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::violation::{CheckerResult, Violation};

static VARIANT_LEVELS: LazyLock<VariantLevels> = LazyLock::new(VariantLevels::from_samples);

/// A link to one node.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    /// The index of the sending node.
    pub from: usize,
    /// The index of the receiving node.
    pub to: usize,
    /// The newest feature level that the receiver supports.
    pub receiver_level: FeatureLevel,
}

impl Link {
    /// Turns `message` into what the receiver decodes, or fails if it cannot decode it.
    pub fn transmit(self, now_ns: u64, message: &mut PeerMessage) -> CheckerResult {
        // The cores of one node pass each other values.
        if self.from == self.to {
            return Ok(());
        }

        let decoded = recode_payloads(message).map_err(|error| error.to_string());
        decoded
            .and_then(|()| self.check_level(message))
            .map_err(|reason| {
                let (from, to) = (self.from + 1, self.to + 1);
                Violation::new(
                    "format",
                    now_ns,
                    format!("n{to} cannot decode a message from n{from}: {reason}"),
                )
            })
    }

    fn check_level(self, message: &PeerMessage) -> Result<(), String> {
        if self.receiver_level >= FeatureLevel::NEWEST {
            return Ok(());
        }

        let required = VARIANT_LEVELS
            .of_message(message)
            .map_err(|error| error.to_string())?;
        if required.level <= self.receiver_level {
            return Ok(());
        }
        let (name, part) = required.cause;
        Err(format!(
            "{name}::{part} requires a release with feature level {}, but the node supports levels up to {}",
            required.level, self.receiver_level
        ))
    }
}

/// Returns the postcard encoding of `value`.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    record::append(Vec::with_capacity(128), value)
}

fn recode_payloads(message: &mut PeerMessage) -> Result<(), RecordError> {
    match message {
        PeerMessage::Forward { request, .. } => recode(&mut **request),
        PeerMessage::ForwardResponse { result, .. } => recode(&mut **result),
        PeerMessage::FastPath { message, .. } => recode(&mut **message),
        PeerMessage::Relayed(relayed) => recode_payloads(&mut relayed.message),
        PeerMessage::Replication {
            body: ReplicationMessage::Effects { effects, .. },
            ..
        } => {
            // Values and tombstones are protobuf fields.
            let contents = effects.iter_mut().map(|effect| &mut effect.content);
            contents
                .filter(|content| !matches!(content, Content::Value(_) | Content::Tombstone))
                .try_for_each(recode)
        }
        // The cores encode log entries and stored records themselves.
        PeerMessage::Raft { .. }
        | PeerMessage::Replication { .. }
        | PeerMessage::RaftSnapshot { .. }
        | PeerMessage::Pulse(_)
        | PeerMessage::Admission(_) => Ok(()),
    }
}

fn recode<T: Serialize + DeserializeOwned>(value: &mut T) -> Result<(), RecordError> {
    *value = record::decode_body(&encode(value))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_core::api::request::{ControlRequest, Request};
    use meridian_core::ids::RequestId;

    use super::*;

    const fn link(from: usize, level: u32) -> Link {
        Link {
            from,
            to: 1,
            receiver_level: FeatureLevel(level),
        }
    }

    #[test]
    fn payload_above_the_level_of_the_receiver_is_a_violation() {
        let mut message = PeerMessage::Forward {
            id: RequestId(1),
            deadline_ms: 1,
            request: Box::new(Request::Control(ControlRequest::UpgradeFinish)),
        };

        assert_eq!(link(0, 4).transmit(0, &mut message), Ok(()));
        let violation = link(0, 0).transmit(0, &mut message).unwrap_err();
        assert_eq!(violation.check, "format");
        assert!(
            violation.message.contains("Request::UpgradeFinish"),
            "{violation:?}"
        );
    }
}
