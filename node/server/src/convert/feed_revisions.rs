//! Opens the revisions of every version, which a consumer may have stored, and seals those of version 3. Nodes issue
//! that version until the upgrade is finished, and then those of `revision_parts`.

use std::collections::BTreeSet;

use az::WrappingAs;
use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector, ZoneId};
use meridian_core::Error;
use meridian_core::api::feed::FeedCursor;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::reads::feed_position::{FeedPosition, PositionMismatch};
use meridian_core::reads::watch::ChangePosition;
use serde::{Deserialize, Serialize};

use super::request_scope::RequestScope;
use super::revision_parts;
use super::watch_revisions::{self, ShardPositions};
use crate::api_error::ApiError;

const TOKEN_VERSION: u8 = 3;

/// Added to `FeedCursor::expired_ms`, so that its value in a shard without expiries takes one byte.
pub(super) const EXPIRED_OFFSET: u64 = 2;

#[derive(Serialize, Deserialize)]
struct FeedPayload {
    lineage: KeyspaceId,
    shards: u16,
    catalog_revision: u64,
    keyspace: KeyspaceId,
    /// The zone and epoch of most cursors' groups.
    usual: (ZoneId, u32),
    cursors: Vec<ShardEntry>,
}

#[derive(Serialize, Deserialize)]
struct ShardEntry {
    shard: ShardId,
    /// The group, unless it is the usual one.
    group: Option<GroupId>,
    /// The incarnation of the position, unless it is that of the only writer in the group's zone.
    incarnation: Option<u32>,
    change: u64,
    /// The changes from the position up to `FeedCursor::arrived_at`.
    until_arrival: u64,
    inherited: u64,
    expired: u64,
    delivered: Option<PackedWrites>,
}

/// A version vector, as the zone, nonce and counter of each writer.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PackedWrites(Vec<(ZoneId, [u8; 6], u64)>);

impl PackedWrites {
    pub(super) fn new(writes: &VersionVector) -> Self {
        let pack = |(writer, counter): (Incarnation, u64)| {
            let [_, _, nonce @ ..] = writer.nonce().to_be_bytes();
            (writer.zone(), nonce, counter)
        };
        Self(writes.iter().map(pack).collect())
    }

    pub(super) fn unpack(&self) -> VersionVector {
        let unpack = |(zone, nonce, counter): &(ZoneId, [u8; 6], u64)| {
            let nonce = nonce
                .iter()
                .fold(0, |high, byte| high << 8 | u64::from(*byte));
            (Incarnation::new(*zone, nonce), *counter)
        };
        self.0.iter().map(unpack).collect()
    }
}

/// Returns the revision of `position`, whose keyspace is that of `scope`.
pub(super) fn seal(scope: &RequestScope<'_>, position: &FeedPosition) -> Bytes {
    let first = position.cursors.values().next();
    let mut payload = FeedPayload {
        lineage: scope.keyspace.lineage,
        shards: position.shards,
        catalog_revision: position.catalog_revision,
        keyspace: position.keyspace,
        usual: first.map_or((ZoneId::GLOBAL, 0), |cursor| {
            (cursor.feed.group.zone, cursor.feed.group.epoch)
        }),
        cursors: Vec::new(),
    };
    let entries = position
        .cursors
        .iter()
        .map(|(shard, cursor)| payload.encode(*shard, &cursor.feed));
    payload.cursors = entries.collect();
    watch_revisions::seal_payload(scope, TOKEN_VERSION, &payload)
}

/// Verifies a revision of any version, and returns the position in the `watched` shards of the keyspace.
pub(crate) fn open(
    scope: &RequestScope<'_>,
    token: &[u8],
    watched: &BTreeSet<ShardId>,
) -> Result<FeedPosition, ApiError> {
    let opened = match token.first() {
        Some(&revision_parts::TOKEN_VERSION) => revision_parts::open(scope, token),
        Some(&TOKEN_VERSION) => open_whole(scope, token),
        Some(&watch_revisions::TOKEN_VERSION) => return open_change_numbers(scope, token, watched),
        Some(_) | None => return Err(watch_revisions::not_issued_here()),
    };

    // The keyspace may have been restored from a backup of the cluster or the keyspace that has issued the revision.
    let is_restored = scope.keyspace.token_epoch() > 0;
    let (lineage, position) = opened.map_err(|error| {
        if is_restored {
            ApiError::keyspace_replaced()
        } else {
            error
        }
    })?;
    if lineage != scope.keyspace.lineage {
        let exists = scope
            .catalog
            .keyspaces
            .values()
            .any(|other| other.lineage == lineage);
        return Err(if lineage >= scope.catalog.next_keyspace {
            mismatch_error(PositionMismatch::Newer)
        } else if exists && !is_restored {
            watch_revisions::other_keyspace()
        } else {
            ApiError::keyspace_replaced()
        });
    }

    position
        .continue_in(scope.keyspace, watched.iter().copied())
        .map_err(mismatch_error)
}

/// Opens a revision of version 3, and returns its lineage and its position.
fn open_whole(
    scope: &RequestScope<'_>,
    token: &[u8],
) -> Result<(KeyspaceId, FeedPosition), ApiError> {
    let payload: FeedPayload = watch_revisions::verify_and_decode(scope, TOKEN_VERSION, token)?;
    let cursors = payload.cursors.iter();
    let position = FeedPosition {
        keyspace: payload.keyspace,
        shards: payload.shards,
        catalog_revision: payload.catalog_revision,
        cursors: cursors
            .map(|entry| (entry.shard, payload.decode(entry).into()))
            .collect(),
    };
    Ok((payload.lineage, position))
}

/// Opens a revision of version 2. Change numbers have a meaning in the zones that share the issuer's groups.
fn open_change_numbers(
    scope: &RequestScope<'_>,
    token: &[u8],
    watched: &BTreeSet<ShardId>,
) -> Result<FeedPosition, ApiError> {
    let issuer = watch_revisions::issuing_zone(scope, token)?;
    let policy = &scope.keyspace.policy;
    let is_shared = policy.serving_zone(issuer) == policy.serving_zone(scope.zone);
    let zone = if is_shared { issuer } else { scope.zone };
    from_change_numbers(
        scope,
        watch_revisions::open(scope, zone, token, watched.iter().copied())?,
    )
}

/// Returns the position at the given changes of the groups that serve the zone of `scope`.
pub(crate) fn from_change_numbers(
    scope: &RequestScope<'_>,
    positions: ShardPositions,
) -> Result<FeedPosition, ApiError> {
    let cursor = |(shard, position)| {
        let group = scope
            .catalog
            .serving_group(scope.keyspace.id, shard, scope.zone);
        let group = group.ok_or_else(|| ApiError::no_replica(shard))?;
        Ok((shard, FeedCursor::at(group.id, position).into()))
    };
    Ok(FeedPosition {
        keyspace: scope.keyspace.id,
        shards: scope.keyspace.shards,
        catalog_revision: scope.catalog.revision,
        cursors: positions
            .into_iter()
            .map(cursor)
            .collect::<Result<_, ApiError>>()?,
    })
}

pub(crate) fn mismatch_error(mismatch: PositionMismatch) -> ApiError {
    match mismatch {
        PositionMismatch::Newer => ApiError::from_core(Error::KeyspaceMoving),
        PositionMismatch::OtherKeys => watch_revisions::other_keys(),
    }
}

impl FeedPayload {
    const fn usual_group(&self, shard: ShardId) -> GroupId {
        let (keyspace, (zone, epoch)) = (self.keyspace, self.usual);
        GroupId {
            keyspace,
            shard,
            zone,
            epoch,
        }
    }

    fn encode(&self, shard: ShardId, cursor: &FeedCursor) -> ShardEntry {
        let implied = implied_incarnation(cursor.delivered.as_ref(), cursor.group);
        ShardEntry {
            shard,
            group: Some(cursor.group).filter(|group| *group != self.usual_group(shard)),
            incarnation: Some(cursor.position.incarnation).filter(|own| *own != implied),
            change: cursor.position.change,
            until_arrival: cursor.arrived_at.saturating_sub(cursor.position.change),
            inherited: cursor.inherited,
            expired: cursor.expired_ms.wrapping_add(EXPIRED_OFFSET),
            delivered: cursor.delivered.as_ref().map(PackedWrites::new),
        }
    }

    fn decode(&self, entry: &ShardEntry) -> FeedCursor {
        let delivered = entry.delivered.as_ref().map(PackedWrites::unpack);
        let group = entry.group.unwrap_or_else(|| self.usual_group(entry.shard));
        FeedCursor {
            position: ChangePosition {
                incarnation: entry
                    .incarnation
                    .unwrap_or_else(|| implied_incarnation(delivered.as_ref(), group)),
                change: entry.change,
            },
            delivered,
            expired_ms: entry.expired.wrapping_sub(EXPIRED_OFFSET),
            group,
            arrived_at: entry.change.saturating_add(entry.until_arrival),
            inherited: entry.inherited,
        }
    }
}

pub(super) fn implied_incarnation(delivered: Option<&VersionVector>, group: GroupId) -> u32 {
    let mut writers = delivered.into_iter().flat_map(VersionVector::iter);
    let own = writers.find(|(writer, _)| writer.zone() == group.zone);
    own.map_or(0, |(writer, _)| writer.nonce().wrapping_as())
}

#[cfg(test)]
mod tests {
    use meridian_core::api::omitted_writers::OmittedWriters;
    use meridian_core::catalog::feature_level::FeatureLevel;
    use meridian_core::catalog::{Catalog, Keyspace, Policy};

    use super::revision_parts::RevisionParts;
    use super::*;

    fn seal(scope: &RequestScope<'_>, position: &FeedPosition) -> Bytes {
        RevisionParts::new(scope, position).whole(scope, position)
    }

    fn catalog(id: u32, shards: u16) -> Catalog {
        let mut keyspace = Keyspace::new(KeyspaceId(id), "default", shards, Policy::default());
        keyspace.lineage = KeyspaceId(1);
        Catalog {
            revision: 1,
            next_keyspace: KeyspaceId(9),
            level: FeatureLevel::NEWEST,
            keyspaces: [(keyspace.id, keyspace)].into(),
            ..Catalog::default()
        }
    }

    fn scope(catalog: &Catalog, zone: u16) -> RequestScope<'_> {
        RequestScope::find(catalog, "default", ZoneId(zone), 0).unwrap()
    }

    /// A position in five shards, each with a million writes from each of three zones.
    fn position(keyspace: u32) -> FeedPosition {
        let cursor = |shard: u16| {
            let writer =
                |zone| Incarnation::new(ZoneId(zone), 0xfedc_ba98_7600 + u64::from(shard + zone));
            let group = GroupId {
                keyspace: KeyspaceId(keyspace),
                shard: ShardId(shard),
                zone: ZoneId(1),
                epoch: 0,
            };
            let position = ChangePosition {
                incarnation: writer(1).nonce().wrapping_as(),
                change: 3_000_000,
            };
            let cursor = FeedCursor {
                delivered: Some((1..=3).map(|zone| (writer(zone), 1_000_000)).collect()),
                expired_ms: u64::MAX - 1,
                arrived_at: position.change,
                ..FeedCursor::at(group, position)
            };
            (ShardId(shard), cursor.into())
        };
        FeedPosition {
            keyspace: KeyspaceId(keyspace),
            shards: 5,
            catalog_revision: 9,
            cursors: (0..5).map(cursor).collect(),
        }
    }

    fn all(shards: u16) -> BTreeSet<ShardId> {
        (0..shards).map(ShardId).collect()
    }

    #[test]
    fn revision_is_small_and_opens_in_another_zone() {
        let (catalog, mut position) = (catalog(1, 5), position(1));
        assert!(seal(&scope(&catalog, 1), &position).len() < 240);

        let moved = &mut position.cursors.get_mut(&ShardId(3)).unwrap().feed;
        (moved.group.zone, moved.inherited, moved.expired_ms) = (ZoneId(2), 7, 1_800_000_000_000);
        moved.arrived_at += 40;
        let token = seal(&scope(&catalog, 1), &position);
        assert_eq!(open(&scope(&catalog, 3), &token, &all(5)), Ok(position));
    }

    #[test]
    fn revision_of_the_previous_release_opens() {
        let (catalog, position) = (catalog(1, 5), position(1));
        let token = super::seal(&scope(&catalog, 1), &position);
        assert_eq!(open(&scope(&catalog, 3), &token, &all(5)), Ok(position));
    }

    #[test]
    fn changed_parts_add_up_to_the_whole_revision() {
        let (catalog, mut position) = (catalog(1, 5), position(1));
        let scope = scope(&catalog, 1);
        let mut parts = RevisionParts::new(&scope, &position);
        let first = parts.take_changed(&scope, &position);
        let mut known: Vec<Bytes> = first.into_iter().map(|part| part.content).collect();

        let cursor = position.cursors.get_mut(&ShardId(3)).unwrap();
        let writes = cursor.feed.delivered.clone().unwrap();
        (cursor.omitted, cursor.hides_losers) = (Some(OmittedWriters::of(&writes)), Some(true));
        (cursor.pending.exposed, cursor.pending.conflicts_from) = (writes, Some("k".into()));
        parts.update(&scope, ShardId(3), cursor);
        let changed = parts.take_changed(&scope, &position);
        assert_eq!(changed.len(), 2);
        for part in changed {
            known[part.index as usize] = part.content;
        }

        assert!(parts.take_changed(&scope, &position).is_empty());
        assert_eq!(known.concat(), seal(&scope, &position));
        assert_eq!(open(&scope, &known.concat(), &all(5)), Ok(position));
    }

    #[test]
    fn revision_of_a_deleted_keyspace_is_compacted_and_that_of_another_is_rejected() {
        let old = catalog(1, 5);
        let token = seal(&scope(&old, 1), &position(1));
        let mut new = catalog(2, 5);
        new.keyspaces.get_mut(&KeyspaceId(2)).unwrap().lineage = KeyspaceId(2);
        let reason = |catalog: &Catalog| {
            open(&scope(catalog, 1), &token, &all(5))
                .unwrap_err()
                .reason()
                .to_owned()
        };
        assert_eq!(reason(&new), "COMPACTED");

        let other = Keyspace::new(KeyspaceId(1), "other", 5, Policy::default());
        new.keyspaces.insert(other.id, other);
        assert_eq!(reason(&new), "BAD_TOKEN");
    }

    #[test]
    fn children_of_a_split_continue_at_their_parents_cursor() {
        let token = seal(&scope(&catalog(1, 5), 1), &position(1));
        let opened = open(&scope(&catalog(2, 10), 1), &token, &all(10)).unwrap();
        assert_eq!(
            opened.cursors[&ShardId(7)],
            position(1).cursors[&ShardId(2)]
        );
    }

    #[test]
    fn revision_from_a_successor_is_retried_and_a_forged_one_is_rejected() {
        let (old, token) = (catalog(1, 5), seal(&scope(&catalog(2, 5), 1), &position(2)));
        let reason = |token: &[u8]| {
            open(&scope(&old, 1), token, &all(5))
                .unwrap_err()
                .reason()
                .to_owned()
        };
        assert_eq!(reason(&token), "KEYSPACE_MOVING");

        for index in 0..token.len() {
            let mut forged = token.to_vec();
            forged[index] ^= 1;
            assert_eq!(reason(&forged), "BAD_TOKEN");
        }
    }
}
