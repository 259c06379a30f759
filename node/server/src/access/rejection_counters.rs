//! Counters of the connections and requests that the node's ports reject.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

/// The metric label that gives the reason for a failed handshake or a denied request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RejectionReason {
    pub(crate) why: &'static str,
}

/// Counters of failed TLS handshakes and denied requests. They are separate from `Metrics` because
/// the network listeners use them before the rest of the node exists.
#[derive(Clone, Debug, Default)]
pub struct RejectionCounters {
    pub(crate) handshakes: Family<RejectionReason, Counter>,
    pub(crate) calls: Family<RejectionReason, Counter>,
}
