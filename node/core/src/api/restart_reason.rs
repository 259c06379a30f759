//! The reasons for which a replica repeats the copy of a shard, for the node's log.

/// Why an anti-entropy round or a Raft snapshot starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartReason {
    /// Another replica leads now.
    #[error("the group's leader has changed")]
    LeaderChanged,
    /// The leader could not append the copied data to its log.
    #[error("the log rejected its entries, because of a leadership transfer or a full buffer")]
    ProposalsLost,
    /// The group has not applied the copied data.
    #[error("its log entries were not applied in time")]
    ApplyTimeout,
    /// The source no longer has the state that was being copied.
    #[error("the source has closed its view, or has restarted")]
    ViewLost,
    /// Requests to the source have timed out.
    #[error("the source did not respond")]
    NoResponse,
    /// The source's keyspace no longer exists.
    #[error("the source was removed")]
    SourceRemoved,
    /// A load found no space for its table.
    #[error("the disk was full")]
    DiskFull,
    /// The copy has met an error, which was reported separately.
    #[error("its data could not be read, decoded or stored")]
    Failed,
    /// The replica has installed a snapshot, but could not continue from there.
    #[error("the leader no longer has the log entries that follow the previous snapshot")]
    LogTrimmed,
}
