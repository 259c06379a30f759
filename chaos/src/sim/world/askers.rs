//! Who asks, by the number of a request: its upper half is the client, or stands for somebody else.

/// The world itself, which looks whether all is well.
pub(super) const WORLD_CLIENT: u64 = 0xffff;
/// Who changes keyspaces and members.
pub(super) const OPERATOR: u64 = 0xfffe;
/// Who makes backups.
pub(super) const BACKUPS: u64 = 0xfffd;
/// Who changes users and roles.
pub(super) const PEOPLE: u64 = 0xfffc;
/// Clients that count.
pub(super) const COUNTING: u64 = 0xfffb;
/// Clients that hold locks.
pub(super) const LOCKING: u64 = 0xfffa;
/// Clients that have caches.
pub(super) const CACHING: u64 = 0xfff9;
/// The first client that makes transactions.
const FIRST: u64 = 0x4000;

/// The number of an attempt.
pub(super) fn attempt_id(client: usize, attempt: u32) -> u64 {
    (u64::try_from(client).unwrap_or(WORLD_CLIENT) << 32) | u64::from(attempt)
}

/// The client and attempt of a number.
pub(super) fn client_of(id: u64) -> (usize, u32) {
    let client = usize::try_from(id >> 32).unwrap_or(usize::MAX);
    (client, u32::try_from(id & 0xffff_ffff).unwrap_or(0))
}

/// The number of a request of a transactional client.
pub(super) fn request_id(index: usize, sent: u32) -> u64 {
    let index = u64::try_from(index).unwrap_or(0);
    ((FIRST + index) << 32) | u64::from(sent)
}

/// The transactional client that a number belongs to, and which of its requests.
pub(super) fn transactor_of(id: u64) -> Option<(usize, u32)> {
    let index = (id >> 32).checked_sub(FIRST)?;
    let sent = u32::try_from(id & 0xffff_ffff).unwrap_or(0);
    usize::try_from(index)
        .ok()
        .filter(|_| id >> 32 < CACHING)
        .map(|index| (index, sent))
}
