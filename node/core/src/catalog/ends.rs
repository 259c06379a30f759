//! Determines which groups of a shard replicate to each other.

use crate::catalog::{Catalog, GroupRecord, Keyspace};
use crate::ids::{GroupId, KeyspaceId, Side};

/// Returns the groups of the same shard in the keyspace's other zones.
pub(crate) fn others(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    groups_of(catalog, Some(id.keyspace), id).filter(move |group| group.id.zone != id.zone)
}

/// Returns the replication peers of group `id`: the groups of the same shard in other zones and,
/// during an alter, those of the predecessor or successor keyspace.
///
/// An old group receives only progress reports from its successor, because the successor accepts no
/// writes yet. In a promotion, the two keyspaces become peers only once the new one is open,
/// because it must open with exactly the data of one cut.
pub(crate) fn ends(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let before = before(catalog, id.keyspace);
    takers(catalog, id).chain(groups_of(catalog, before, id))
}

/// Returns the peers that must receive the writes of group `id`.
pub(crate) fn takers(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let own = catalog.keyspaces.get(&id.keyspace);
    let alter = own.and_then(|own| {
        own.alter
            .as_ref()
            .filter(|alter| own.moved || alter.promotion.is_none())
    });
    let after = alter.map(|alter| alter.successor);
    others(catalog, id).chain(groups_of(catalog, after, id))
}

/// Returns the peers from which group `id` receives writes.
///
/// For a deposed keyspace this excludes the groups of its successor: a deposed home zone only
/// delivers its own writes.
pub(crate) fn givers(catalog: &Catalog, id: GroupId) -> impl Iterator<Item = &GroupRecord> {
    let own = catalog.keyspaces.get(&id.keyspace);
    let is_deposed = own.is_some_and(Keyspace::is_deposed);
    ends(catalog, id).filter(move |group| !is_deposed || group.id.keyspace <= id.keyspace)
}

/// Returns the predecessor keyspace whose groups replicate to the groups of `keyspace`, if there is
/// one.
pub(crate) fn before(catalog: &Catalog, keyspace: KeyspaceId) -> Option<KeyspaceId> {
    let own = catalog.keyspaces.get(&keyspace)?;
    let before = own.before?;
    let old = catalog.keyspaces.get(&before)?;
    let has_opened = own.is_open() || own.moved;
    (has_opened || old.promotion().is_none()).then_some(before)
}

/// Returns the peer of group `id` that `side` identifies.
pub(crate) fn peer(catalog: &Catalog, id: GroupId, side: Side) -> Option<&GroupRecord> {
    ends(catalog, id).find(|group| Side::from(group.id) == side)
}

/// Returns the groups of `keyspace` for the same shard as group `id`.
pub(crate) fn groups_of(
    catalog: &Catalog,
    keyspace: Option<KeyspaceId>,
    id: GroupId,
) -> impl Iterator<Item = &GroupRecord> {
    let keyspace = keyspace.and_then(|keyspace| catalog.keyspaces.get(&keyspace));
    let keyspace = keyspace.into_iter();
    keyspace.flat_map(move |keyspace| keyspace.groups_of(id.shard))
}
