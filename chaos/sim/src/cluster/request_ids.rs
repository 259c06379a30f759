//! The layout of request ids. The upper 32 bits identify the sender: they are either a client's
//! index or one of the constants below.

use az::SaturatingAs;

/// Sender id of the simulator's own requests, which check that the cluster has recovered.
pub(crate) const WORLD_CLIENT: u64 = 0xffff;
/// Sender id of the operator, which alters keyspaces and changes the membership.
pub(crate) const OPERATOR: u64 = 0xfffe;
/// Sender id of the backup client.
pub(crate) const BACKUPS: u64 = 0xfffd;
/// Sender id of the client that changes users and roles.
pub(crate) const USERS: u64 = 0xfffc;
/// Sender id of the counter clients.
pub(crate) const COUNTERS: u64 = 0xfffb;

/// Sender id of the caching clients.
pub(crate) const CACHES: u64 = 0xfff9;
/// Sender id of the watchers.
pub(crate) const WATCHERS: u64 = 0xfff8;
/// The sender of the requests that change read leases, regions and the handling of dead nodes.
pub(crate) const SETTINGS: u64 = 0xfff7;
/// The sender of the nodes' requests for a rebuild.
pub(crate) const REBUILDS: u64 = 0xfff6;
/// The sender of the reads that are aimed at marks. Their responses are ignored.
pub(crate) const AIMED_READS: u64 = 0xfff5;
/// Sender id of the first transaction client.
const FIRST_TXN_CLIENT: u64 = 0x4000;

/// Returns the request id for attempt number `attempt` of the simulated key-value client with index
/// `client`.
pub(crate) fn attempt_id(client: usize, attempt: u32) -> u64 {
    (u64::try_from(client).unwrap_or(WORLD_CLIENT) << 32) | u64::from(attempt)
}

/// Splits a request id into the client index and the attempt number.
pub(crate) fn split_attempt_id(id: u64) -> (usize, u32) {
    let client = (id >> 32).saturating_as::<usize>();
    (client, u32::try_from(id & 0xffff_ffff).unwrap_or(0))
}

/// Returns the id for request number `sent` of the transaction client `index`.
pub(crate) fn txn_request_id(index: usize, sent: u32) -> u64 {
    let index = u64::try_from(index).unwrap_or(0);
    ((FIRST_TXN_CLIENT + index) << 32) | u64::from(sent)
}

/// Splits a request id into the index of a transaction client and its request number. Returns
/// `None` for the ids of other senders.
pub(crate) fn split_txn_id(id: u64) -> Option<(usize, u32)> {
    let index = (id >> 32).checked_sub(FIRST_TXN_CLIENT)?;
    let sent = u32::try_from(id & 0xffff_ffff).unwrap_or(0);
    usize::try_from(index)
        .ok()
        .filter(|_| id >> 32 < AIMED_READS)
        .map(|index| (index, sent))
}
