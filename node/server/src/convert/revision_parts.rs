//! The revisions of version 4, of which an event changes only two parts: the head, and the part of its shard.
//!
//! ```text
//! version | MAC | Head | ShardPart | ShardPart | ...
//! ```
//!
//! The MAC covers the head and the XOR of the keyed hashes of the shards' parts, so updating it takes constant time.

use std::collections::BTreeSet;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::api::feed::FeedCursor;
use meridian_core::api::feed_events::{PendingStates, WatchCursor};
use meridian_core::api::omitted_writers::OmittedWriters;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::reads::feed_position::FeedPosition;
use meridian_core::reads::watch::ChangePosition;
use meridian_proto::kv::v1 as kv;
use serde::{Deserialize, Serialize};

use super::feed_revisions::{self, EXPIRED_OFFSET, PackedWrites, implied_incarnation};
use super::request_scope::RequestScope;
use super::watch_revisions::{MAC_BYTES, compute_mac, is_same_mac, not_issued_here};
use crate::api_error::ApiError;

pub(super) const TOKEN_VERSION: u8 = 4;

const PART_DOMAIN: &[u8] = b"meridian revision part";

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Head {
    lineage: KeyspaceId,
    keyspace: KeyspaceId,
    shards: u16,
    catalog_revision: u64,
    /// The zone and epoch of most cursors' groups.
    usual: (ZoneId, u32),
    /// The shard of the first part. The others follow without a gap.
    first_shard: ShardId,
}

#[derive(Serialize, Deserialize)]
struct ShardPart {
    /// The incarnation of the position, unless it is that of the first writer in the group's zone.
    incarnation: Option<u32>,
    change: u64,
    expired: u64,
    delivered: PackedWrites,
    omitted: Option<OmittedWriters>,
    hides_losers: Option<bool>,
    rare: Option<RareFields>,
}

/// The fields that have their default values while a watcher is up to date.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
struct RareFields {
    /// The group, unless it is the usual one.
    group: Option<GroupId>,
    /// The changes from the position up to `FeedCursor::arrived_at`.
    until_arrival: u64,
    inherited: u64,
    has_only_position: bool,
    reported: PackedWrites,
    exposed: PackedWrites,
    conflicts_from: Option<Bytes>,
}

/// The revision of one watch, which follows its position.
pub(crate) struct RevisionParts {
    /// `None` until the upgrade is finished. The revision then has version 3, and is a single part.
    head: Option<Head>,
    /// The encoding and the hash of each shard's part.
    parts: Vec<(Bytes, u128)>,
    hashes: u128,
    /// The indexes in `parts` that the client does not have.
    changed: BTreeSet<usize>,
}

impl RevisionParts {
    /// Encodes `position`, whose keyspace is that of `scope`.
    pub(crate) fn new(scope: &RequestScope<'_>, position: &FeedPosition) -> Self {
        let first_shard = position.cursors.keys().next().copied().unwrap_or_default();
        let serving = scope
            .catalog
            .serving_group(position.keyspace, first_shard, scope.zone);
        let head = Head {
            lineage: scope.keyspace.lineage,
            keyspace: position.keyspace,
            shards: position.shards,
            catalog_revision: position.catalog_revision,
            usual: serving.map_or((scope.zone, 0), |group| (group.id.zone, group.id.epoch)),
            first_shard,
        };

        let mut revision = Self {
            head: (scope.catalog.level >= FeatureLevel::FEED_STATES).then_some(head),
            parts: vec![(Bytes::new(), 0); position.cursors.len()],
            hashes: 0,
            changed: BTreeSet::new(),
        };
        for (shard, cursor) in &position.cursors {
            revision.update(scope, *shard, cursor);
        }
        revision
    }

    /// Records a shard's new cursor.
    pub(crate) fn update(
        &mut self,
        scope: &RequestScope<'_>,
        shard: ShardId,
        cursor: &WatchCursor,
    ) {
        let Some(head) = self.head else {
            self.changed.insert(0);
            return;
        };
        let index = usize::from(shard.0 - head.first_shard.0);
        let content = encode(&head.pack(shard, cursor));
        let Some(part) = self.parts.get_mut(index).filter(|part| part.0 != content) else {
            return;
        };

        let hash = hash_part(scope, index, &content);
        self.hashes ^= part.1 ^ hash;
        *part = (content.into(), hash);
        self.changed.insert(index);
    }

    /// Returns whether the revision has changed since it was last returned.
    pub(crate) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the whole revision.
    pub(crate) fn whole(&mut self, scope: &RequestScope<'_>, position: &FeedPosition) -> Bytes {
        self.changed.clear();
        let mut token = self.first_part(scope, position);
        for (content, _) in &self.parts {
            token.extend_from_slice(content);
        }
        token.into()
    }

    /// Returns the parts that have changed since the last call.
    pub(crate) fn take_changed(
        &mut self,
        scope: &RequestScope<'_>,
        position: &FeedPosition,
    ) -> Vec<kv::RevisionPart> {
        let changed = std::mem::take(&mut self.changed);
        if changed.is_empty() {
            return Vec::new();
        }

        let shards = self.head.map_or(&[][..], |_| &self.parts);
        let part = |index: usize, content| kv::RevisionPart {
            index: index.saturating_as(),
            count: (shards.len() + 1).saturating_as(),
            content,
        };
        let of_shard = |index| Some(part(index + 1, shards.get::<usize>(index)?.0.clone()));
        let first = part(0, self.first_part(scope, position).into());
        std::iter::once(first)
            .chain(changed.into_iter().filter_map(of_shard))
            .collect()
    }

    fn first_part(&self, scope: &RequestScope<'_>, position: &FeedPosition) -> Vec<u8> {
        let Some(head) = self.head else {
            return feed_revisions::seal(scope, position).into();
        };
        let head = encode(&Head {
            catalog_revision: position.catalog_revision,
            ..head
        });
        [&[TOKEN_VERSION][..], &mac(scope, &head, self.hashes), &head].concat()
    }
}

/// Verifies a revision, and returns its lineage and its position.
pub(super) fn open(
    scope: &RequestScope<'_>,
    token: &[u8],
) -> Result<(KeyspaceId, FeedPosition), ApiError> {
    let (head, parts) = verify(scope, token).ok_or_else(not_issued_here)?;
    let shards = (head.first_shard.0..).map(ShardId);
    let cursors = parts.into_iter().zip(shards);
    let position = FeedPosition {
        keyspace: head.keyspace,
        shards: head.shards,
        catalog_revision: head.catalog_revision,
        cursors: cursors
            .map(|(part, shard)| (shard, head.unpack(shard, part)))
            .collect(),
    };
    Ok((head.lineage, position))
}

fn verify(scope: &RequestScope<'_>, token: &[u8]) -> Option<(Head, Vec<ShardPart>)> {
    let (claimed, body) = token.get(1..)?.split_first_chunk::<MAC_BYTES>()?;
    let (head, mut rest) = postcard::take_from_bytes::<Head>(body).ok()?;
    let head_bytes = body.get(..body.len() - rest.len())?;

    let (mut parts, mut hashes) = (Vec::new(), 0);
    while !rest.is_empty() && parts.len() < usize::from(meridian_core::limits::SHARDS_MAX) {
        let (part, next) = postcard::take_from_bytes(rest).ok()?;
        hashes ^= hash_part(scope, parts.len(), rest.get(..rest.len() - next.len())?);
        parts.push(part);
        rest = next;
    }
    (rest.is_empty() && is_same_mac(claimed, &mac(scope, head_bytes, hashes)))
        .then_some((head, parts))
}

impl Head {
    const fn usual_group(self, shard: ShardId) -> GroupId {
        let (keyspace, (zone, epoch)) = (self.keyspace, self.usual);
        GroupId {
            keyspace,
            shard,
            zone,
            epoch,
        }
    }

    fn pack(self, shard: ShardId, cursor: &WatchCursor) -> ShardPart {
        let WatchCursor { feed, pending, .. } = cursor;
        let rare = RareFields {
            group: Some(feed.group).filter(|group| *group != self.usual_group(shard)),
            until_arrival: feed.arrived_at.saturating_sub(feed.position.change),
            inherited: feed.inherited,
            has_only_position: feed.delivered.is_none(),
            reported: PackedWrites::new(&pending.reported),
            exposed: PackedWrites::new(&pending.exposed),
            conflicts_from: pending.conflicts_from.clone(),
        };

        let implied = implied_incarnation(feed.delivered.as_ref(), feed.group);
        ShardPart {
            incarnation: Some(feed.position.incarnation).filter(|own| *own != implied),
            change: feed.position.change,
            expired: feed.expired_ms.wrapping_add(EXPIRED_OFFSET),
            delivered: feed
                .delivered
                .as_ref()
                .map(PackedWrites::new)
                .unwrap_or_default(),
            omitted: cursor.omitted,
            hides_losers: cursor.hides_losers,
            rare: Some(rare).filter(|rare| *rare != RareFields::default()),
        }
    }

    fn unpack(self, shard: ShardId, part: ShardPart) -> WatchCursor {
        let rare = part.rare.unwrap_or_default();
        let delivered = (!rare.has_only_position).then(|| part.delivered.unpack());
        let group = rare.group.unwrap_or_else(|| self.usual_group(shard));
        let implied = implied_incarnation(delivered.as_ref(), group);

        WatchCursor {
            feed: FeedCursor {
                delivered,
                expired_ms: part.expired.wrapping_sub(EXPIRED_OFFSET),
                group,
                position: ChangePosition {
                    incarnation: part.incarnation.unwrap_or(implied),
                    change: part.change,
                },
                arrived_at: part.change.saturating_add(rare.until_arrival),
                inherited: rare.inherited,
            },
            omitted: part.omitted,
            hides_losers: part.hides_losers,
            pending: PendingStates {
                reported: rare.reported.unpack(),
                exposed: rare.exposed.unpack(),
                conflicts_from: rare.conflicts_from,
            },
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    meridian_core::store::record::append(Vec::new(), value)
}

fn hash_part(scope: &RequestScope<'_>, index: usize, content: &[u8]) -> u128 {
    let mut hash = [0; 16];
    blake3::Hasher::new_keyed(&scope.catalog.token_key)
        .update(PART_DOMAIN)
        .update(&index.saturating_as::<u16>().to_be_bytes())
        .update(content)
        .finalize_xof()
        .fill(&mut hash);
    u128::from_be_bytes(hash)
}

fn mac(scope: &RequestScope<'_>, head: &[u8], hashes: u128) -> [u8; MAC_BYTES] {
    compute_mac(
        scope,
        TOKEN_VERSION,
        &[head, &hashes.to_be_bytes()].concat(),
    )
}
