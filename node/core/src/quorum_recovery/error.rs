//! The reasons for which a recovery stops.

/// A reason for which a recovery does not start, or does not finish.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The request names no zone and no node.
    #[error("name the lost zones with --lost, and any lost nodes of other zones with --lost-node")]
    NothingLost,
    /// The request names a zone or node that the catalog does not have.
    #[error("no {0} is named {1:?}; to list them: kv status")]
    UnknownName(&'static str, String),
    /// The node that received the request has no usable store, or is declared lost.
    #[error(
        "the node that received the request is not a survivor; select a surviving node with --endpoints"
    )]
    NotASurvivor,
    /// A node that must take part has failed a step.
    #[error(
        "node {node} did not take part: {cause}. Every surviving node is needed. Start it and run the command again, or give up its \
         data with --lost-node {node}"
    )]
    Unavailable {
        /// The node's name.
        node: String,
        /// The node's error.
        cause: String,
    },
    /// A node that is declared lost is in contact with a survivor.
    #[error(
        "node {lost} is declared lost, but {survivor} has reached it in the last few seconds. Shut it down, or wait for the cluster to \
         reconnect. If it has just failed, try again in a few seconds"
    )]
    StillRunning {
        /// The name of the node that is declared lost.
        lost: String,
        /// The name of the survivor.
        survivor: String,
    },
    /// All groups that span zones still have a quorum.
    #[error(
        "the cluster metadata and every sync keyspace still have a quorum, so no recovery is needed. Replace the lost machines, or \
         remove a lost zone with: kv zone retire ZONE"
    )]
    NotNeeded,
    /// No survivor has a complete replica of the control group.
    #[error(
        "no surviving node has a complete copy of the cluster metadata; deploy a new cluster and restore a backup"
    )]
    NoCatalog,
    /// The accepted plan is not the current one.
    #[error(
        "{0} is not the id of the current plan; run the command without --accept-data-loss to see that plan"
    )]
    OutdatedPlan(String),
}
