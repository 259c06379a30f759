//! Determines which groups of a shard replicate to each other.

use crate::catalog::{Catalog, GroupRecord, Keyspace};
use crate::ids::{GroupId, KeyspaceId, ReplicationEndpoint};

/// Returns the groups of the same shard in the keyspace's other zones.
pub(crate) fn other_zone_groups(
    catalog: &Catalog,
    id: GroupId,
) -> impl Iterator<Item = &GroupRecord> {
    let own = catalog.keyspaces.get(&id.keyspace).into_iter();
    let groups = own.flat_map(move |keyspace| keyspace.groups_of(id.shard));
    groups.filter(move |group| group.id.zone != id.zone)
}

/// Returns the replication peers of group `id`: the groups of the same shard in other zones and,
/// while an alter replaces one keyspace with a successor, those of the other keyspace.
///
/// An old group receives only progress reports from its successor, because the successor accepts no
/// writes yet. When a mirror is promoted, the two keyspaces become peers only once the new one is
/// open, because it must open with exactly the data of one snapshot.
pub(crate) fn peer_groups(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let before = source_keyspace(catalog, id.keyspace);
    target_groups(catalog, id).chain(overlapping_groups(catalog, before, id))
}

/// Returns the peers with which group `id` may run anti-entropy. Its children in a split are not
/// among them, because each has only some of its keys. Nor are the groups of permanently lost zones,
/// which stay in the catalog until all rounds have ended.
pub(crate) fn repair_sources(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    peer_groups(catalog, id).filter(move |peer| {
        !catalog.is_split_of(peer.id.keyspace, id.keyspace) && !catalog.is_zone_lost(peer.id.zone)
    })
}

/// Returns the peers that must receive the writes of group `id`.
pub(crate) fn target_groups(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let record = catalog.keyspaces.get(&id.keyspace);
    let alter = record.and_then(|record| {
        record
            .alter
            .as_ref()
            .filter(|alter| record.moved || alter.promotion.is_none())
    });
    let successor = alter.map(|alter| alter.successor);
    other_zone_groups(catalog, id).chain(overlapping_groups(catalog, successor, id))
}

/// Returns the peers to which group `id` subscribes. Its children in a split send it no writes, but
/// learn its version vector from the subscriptions.
///
/// If a promoted mirror has replaced the keyspace, this excludes the groups of the new keyspace: a
/// former home zone only delivers its own writes.
pub(crate) fn source_groups(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let record = catalog.keyspaces.get(&id.keyspace);
    let is_deposed = record.is_some_and(Keyspace::is_deposed);
    peer_groups(catalog, id).filter(move |group| !is_deposed || group.id.keyspace <= id.keyspace)
}

/// Returns the keyspace that `keyspace` is replacing, if there is one and its groups replicate to
/// those of `keyspace`.
pub(crate) fn source_keyspace(catalog: &Catalog, keyspace: KeyspaceId) -> Option<KeyspaceId> {
    let record = catalog.keyspaces.get(&keyspace)?;
    let predecessor = record.predecessor?;
    let old = catalog.keyspaces.get(&predecessor)?;
    let has_opened = record.is_open() || record.moved;
    (has_opened || old.promotion().is_none()).then_some(predecessor)
}

/// Returns the peer of group `id` that `side` identifies.
pub(crate) fn find_peer(
    catalog: &Catalog,
    id: GroupId,
    side: ReplicationEndpoint,
) -> Option<&GroupRecord> {
    peer_groups(catalog, id).find(|group| ReplicationEndpoint::from(group.id) == side)
}

/// Returns the groups of `keyspace` for the same shard as group `id` or, across a split, for its
/// parent or its children.
pub(crate) fn overlapping_groups(
    catalog: &Catalog,
    keyspace: Option<KeyspaceId>,
    id: GroupId,
) -> impl Iterator<Item = &GroupRecord> {
    let keyspace = keyspace.and_then(|keyspace| catalog.keyspaces.get(&keyspace));
    let own = catalog.keyspaces.get(&id.keyspace);
    let both = keyspace.zip(own).into_iter();
    both.flat_map(move |(keyspace, own)| keyspace.overlapping_groups(id.shard, own.shards))
}
