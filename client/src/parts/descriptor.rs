//! The serializable descriptor of one part of a parallel read: a key range within one shard, and
//! the snapshot to read it from.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use prost::Message as _;

use crate::values::error::Error;

/// Specifies whether all parts of a parallel read must come from one consistent snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Moment {
    /// Reads all parts from one snapshot, and fails with `VIEW_LOST` if the snapshot is lost.
    #[default]
    Required,
    /// Reads from one snapshot while it is available, then continues as with `Any`.
    ///
    /// [`RowPage::is_of_moment`](crate::RowPage::is_of_moment) is false for the pages that were
    /// read without the snapshot.
    Preferred,
    /// Reads each page from the current data of the nearest complete replica. This works without a
    /// leader.
    Any,
}

/// A key range within one shard, which is the unit of work of a parallel read.
///
/// A part contains no connection or credentials. Any client in the zone where it was created can
/// read it.
#[derive(Clone, Debug, PartialEq)]
pub struct Part(pub(super) PartDescriptor);

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PartDescriptor {
    /// The request that reads the first page of this part's key range.
    #[prost(message, required, tag = "1")]
    pub(super) request: wire::PartReadRequest,
    /// The preferred node to read from.
    #[prost(string, tag = "2")]
    pub(super) node: String,
    /// Whether reading continues from the current data if the nodes lose the snapshot of the
    /// parallel read.
    #[prost(bool, tag = "3")]
    pub(super) continues_without_snapshot: bool,
}

impl Part {
    pub(super) fn new(
        base_request: &wire::PartReadRequest,
        shard: u32,
        node: String,
        moment: Moment,
    ) -> Self {
        Self(PartDescriptor {
            request: wire::PartReadRequest {
                shard,
                ..base_request.clone()
            },
            node,
            continues_without_snapshot: moment != Moment::Required,
        })
    }

    /// Returns the number of the shard that contains this part.
    pub const fn shard(&self) -> u32 {
        self.0.request.shard
    }

    /// Returns the name of the node that should serve this part, or an empty string if any node
    /// can.
    pub fn node(&self) -> &str {
        &self.0.node
    }

    /// Serializes the part, so that it can be sent to another process.
    pub fn to_bytes(&self) -> Bytes {
        self.0.encode_to_vec().into()
    }

    /// Deserializes a part from the output of [`Part::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        let descriptor = PartDescriptor::decode(bytes).ok();
        let descriptor = descriptor.filter(|descriptor| descriptor.request.moment.is_some());
        descriptor.map(Self).ok_or_else(|| {
            Error::invalid(
                "the bytes are not a valid serialized `Part`: pass the unchanged output of `Part::to_bytes`",
            )
        })
    }
}
