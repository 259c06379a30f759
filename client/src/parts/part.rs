//! One part, as it travels to whoever reads it.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use prost::Message as _;

use crate::error::Error;

/// Whether all parts are read at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Moment {
    /// They are, or reading fails with `VIEW_LOST`.
    #[default]
    Required,
    /// While that can be kept; then reading goes on as with `Any`, and its pages say so.
    Preferred,
    /// Each page is what the nearest whole replica holds as it is read. That needs no leader.
    Any,
}

/// Some keys of one shard. It holds no connection and no credentials: any client of its zone reads it.
#[derive(Clone, Debug, PartialEq)]
pub struct Part(pub(super) Described);

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Described {
    /// Of its first page.
    #[prost(message, required, tag = "1")]
    pub(super) request: wire::PartReadRequest,
    /// Who is best asked.
    #[prost(string, tag = "2")]
    pub(super) node: String,
    /// It is read on when its point in time is gone.
    #[prost(bool, tag = "3")]
    pub(super) goes_on: bool,
}

impl Part {
    pub(super) fn new(
        all: &wire::PartReadRequest,
        (shard, node): (u32, String),
        moment: Moment,
    ) -> Self {
        Self(Described {
            request: wire::PartReadRequest {
                shard,
                ..all.clone()
            },
            node,
            goes_on: moment != Moment::Required,
        })
    }

    /// Its shard.
    pub const fn shard(&self) -> u32 {
        self.0.request.shard
    }

    /// The node that holds it; empty where any will do.
    pub fn node(&self) -> &str {
        &self.0.node
    }

    /// For another process.
    pub fn to_bytes(&self) -> Bytes {
        self.0.encode_to_vec().into()
    }

    /// What [`Part::to_bytes`] has made.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        let described = Described::decode(bytes).ok();
        let described = described.filter(|described| described.request.moment.is_some());
        described
            .map(Self)
            .ok_or_else(|| Error::invalid("cannot decode the part of a parallel read: the bytes were not produced by Part::to_bytes"))
    }
}
