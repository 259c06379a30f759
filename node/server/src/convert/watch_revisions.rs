//! Watch revisions: resume tokens that record a watcher's position in the changes of each shard.
//!
//! A token is opaque and authenticated. It consists of a version byte, a 16-byte keyed BLAKE3 MAC,
//! and the postcard encoding of a [`RevisionPayload`] (version 2) or of a `feed_revisions::FeedPayload` (version 3).

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::reads::watch::ChangePosition;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::request_scope::RequestScope;
use crate::api_error::ApiError;

pub(super) const TOKEN_VERSION: u8 = 2;
pub(super) const MAC_BYTES: usize = 16;
const DOMAIN: &[u8] = b"meridian watch revision";

/// A watcher's position in each shard's stream of changes.
pub(crate) type ShardPositions = BTreeMap<ShardId, ChangePosition>;

/// The payload of a revision token, with which a client resumes a watch.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RevisionPayload {
    zone: u16,
    keyspace: u32,
    lineage: u32,
    /// For each shard: its number, the incarnation of its Raft group (an id that changes if the
    /// group loses its data), and the number of the last change that the watcher received.
    shards: Vec<(u16, u32, u64)>,
}

/// Creates the authenticated token with which a watch resumes from `positions`. It is valid only in
/// `zone`, which is this node's zone.
pub(crate) fn seal(scope: &RequestScope<'_>, zone: ZoneId, positions: &ShardPositions) -> Bytes {
    let entry = |(shard, position): (&ShardId, &ChangePosition)| {
        (shard.0, position.incarnation, position.change)
    };
    let revision = RevisionPayload {
        zone: zone.0,
        keyspace: scope.keyspace.id.0,
        lineage: scope.keyspace.lineage.0,
        shards: positions.iter().map(entry).collect(),
    };
    seal_payload(scope, TOKEN_VERSION, &revision)
}

pub(super) fn seal_payload(
    scope: &RequestScope<'_>,
    version: u8,
    payload: &impl Serialize,
) -> Bytes {
    // Serializing into memory cannot fail. If it did, the resulting token would be rejected.
    let body = postcard::to_allocvec(payload).unwrap_or_default();
    let mut token = Vec::with_capacity(1 + MAC_BYTES + body.len());
    token.push(version);
    token.extend_from_slice(&compute_mac(scope, version, &body));
    token.extend_from_slice(&body);
    token.into()
}

/// Returns the zone in which a token of version 2 was issued.
pub(super) fn issuing_zone(scope: &RequestScope<'_>, token: &[u8]) -> Result<ZoneId, ApiError> {
    verify_and_decode::<RevisionPayload>(scope, TOKEN_VERSION, token)
        .map(|revision| ZoneId(revision.zone))
}

/// Verifies a watch's resume token, and returns the watcher's position in each of `shards`. Fails
/// unless the token was issued in `zone` for this keyspace and covers all of `shards`.
pub(crate) fn open(
    scope: &RequestScope<'_>,
    zone: ZoneId,
    token: &[u8],
    shards: impl IntoIterator<Item = ShardId>,
) -> Result<ShardPositions, ApiError> {
    let revision: RevisionPayload = verify_and_decode(scope, TOKEN_VERSION, token)?;
    if revision.zone != zone.0 {
        return Err(bad_token(
            "the watch revision was issued in another zone and is valid only there",
        ));
    }
    if KeyspaceId(revision.lineage) != scope.keyspace.lineage {
        return Err(other_keyspace());
    }
    if KeyspaceId(revision.keyspace) != scope.keyspace.id {
        // The keyspace was altered after the token was issued. It has new groups, which number
        // their changes from the beginning.
        return Err(ApiError::compacted());
    }
    let entry = |(shard, incarnation, change)| {
        (
            ShardId(shard),
            ChangePosition {
                incarnation,
                change,
            },
        )
    };
    let in_token: ShardPositions = revision.shards.into_iter().map(entry).collect();
    let lookup = |shard| in_token.get(&shard).map(|position| (shard, *position));
    let found: Option<ShardPositions> = shards.into_iter().map(lookup).collect();
    found.ok_or_else(other_keys)
}

/// Compares two MACs as `blake3::Hash` values, whose comparison takes constant time.
pub(super) fn is_same_mac(one: &[u8; MAC_BYTES], other: &[u8; MAC_BYTES]) -> bool {
    blake3::hash(one) == blake3::hash(other)
}

pub(super) fn not_issued_here() -> ApiError {
    bad_token("the watch revision was not issued by this cluster")
}

pub(super) fn other_keyspace() -> ApiError {
    bad_token("the watch revision was issued for another keyspace")
}

pub(super) fn other_keys() -> ApiError {
    bad_token(
        "cannot resume the watch: the revision was issued for a watch on other keys and does not cover all the keys of \
         this watch",
    )
}

pub(super) fn verify_and_decode<T: DeserializeOwned>(
    scope: &RequestScope<'_>,
    expected_version: u8,
    token: &[u8],
) -> Result<T, ApiError> {
    let (version, rest) = token.split_first().ok_or_else(not_issued_here)?;
    let (claimed, body) = rest
        .split_first_chunk::<MAC_BYTES>()
        .ok_or_else(not_issued_here)?;
    if *version != expected_version || !is_same_mac(claimed, &compute_mac(scope, *version, body)) {
        return Err(not_issued_here());
    }
    match postcard::from_bytes(body) {
        Ok(revision) => Ok(revision),
        Err(_malformed) => Err(not_issued_here()),
    }
}

pub(super) fn compute_mac(scope: &RequestScope<'_>, version: u8, body: &[u8]) -> [u8; MAC_BYTES] {
    let mut hasher = blake3::Hasher::new_keyed(&scope.catalog.token_key);
    hasher.update(DOMAIN);
    if version != TOKEN_VERSION {
        hasher.update(&[version]);
    }
    hasher.update(&scope.catalog.cluster_id.to_be_bytes());
    hasher.update(body);
    let mut mac = [0; MAC_BYTES];
    hasher.finalize_xof().fill(&mut mac);
    mac
}

fn bad_token(message: &str) -> ApiError {
    ApiError::invalid("BAD_TOKEN", message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::catalog::{Catalog, Keyspace, Policy};

    fn catalog(secret: u8) -> Catalog {
        let keyspace = |id, name: &str| Keyspace::new(KeyspaceId(id), name, 3, Policy::default());
        Catalog {
            revision: 1,
            token_key: [secret; 32],
            keyspaces: [
                (KeyspaceId(1), keyspace(1, "default")),
                (KeyspaceId(2), keyspace(2, "other")),
            ]
            .into(),
            ..Catalog::default()
        }
    }

    fn positions(shards: &[u16]) -> ShardPositions {
        let entry = |shard: &u16| {
            let (incarnation, change) = (7, 1_000_000 + u64::from(*shard));
            (
                ShardId(*shard),
                ChangePosition {
                    incarnation,
                    change,
                },
            )
        };
        shards.iter().map(entry).collect()
    }

    #[test]
    fn revision_token_round_trips_its_positions() {
        let catalog = catalog(1);
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let token = seal(&scope, ZoneId(2), &positions(&[0, 1, 2]));
        let all = open(&scope, ZoneId(2), &token, [0, 1, 2].map(ShardId));
        assert_eq!(all, Ok(positions(&[0, 1, 2])));
        let one = open(&scope, ZoneId(2), &token, [ShardId(1)]);
        assert_eq!(one, Ok(positions(&[1])), "a key may go on from a prefix");
    }

    #[test]
    fn forged_revision_or_revision_of_another_zone_keyspace_or_cluster_is_rejected() {
        let (catalog, foreign) = (catalog(1), catalog(2));
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let other = RequestScope::find(&catalog, "other", ZoneId(1), 0).unwrap();
        let foreign = RequestScope::find(&foreign, "", ZoneId(1), 0).unwrap();
        let (zone, all) = (ZoneId(2), positions(&[0, 1, 2]));
        let good = seal(&scope, zone, &all);
        let mut forged = good.to_vec();
        *forged.last_mut().unwrap() ^= 1;
        let bad = [
            seal(&scope, ZoneId(1), &all).to_vec(),
            seal(&other, zone, &all).to_vec(),
            seal(&foreign, zone, &all).to_vec(),
            seal(&scope, zone, &positions(&[0, 2])).to_vec(),
            good[..9].to_vec(),
            Vec::new(),
            forged,
        ];
        for token in bad {
            let error = open(&scope, zone, &token, [0, 1, 2].map(ShardId)).unwrap_err();
            assert_eq!(error.reason(), "BAD_TOKEN");
        }
    }
}
