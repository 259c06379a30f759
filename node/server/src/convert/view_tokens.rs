//! View tokens, by which a client refers to a view (a read-only snapshot of a keyspace) that it has
//! opened.
//!
//! A token is opaque and authenticated, because it lists the nodes that reads are sent to, and only
//! a node of this cluster may choose them. It consists of a version byte, a 16-byte keyed BLAKE3
//! MAC, and the postcard encoding of the view.

use bytes::Bytes;
use meridian_core::api::request::ReadLevel;
use meridian_core::api::transaction::ViewHandle;
use meridian_core::catalog::Catalog;
use meridian_core::ids::ShardId;

use super::request_scope::RequestScope;
use crate::api_error::ApiError;

const TOKEN_VERSION: u8 = 1;
const MAC_BYTES: usize = 16;
const DOMAIN: &[u8] = b"meridian view token";

/// Creates the authenticated token by which a client refers to `view`, a read-only snapshot. The
/// view includes its keyspace, so the token's MAC covers the keyspace too.
pub(crate) fn seal(catalog: &Catalog, view: &ViewHandle) -> Bytes {
    // Serializing this type into memory cannot fail. If it did, the resulting token would be
    // rejected by `open`.
    let body = postcard::to_allocvec(view).unwrap_or_default();
    let mut token = vec![TOKEN_VERSION];
    token.extend_from_slice(&compute_mac(catalog, &body));
    token.extend_from_slice(&body);
    token.into()
}

/// Decodes the view that `token` refers to. Fails unless this cluster issued the token.
pub(crate) fn open(catalog: &Catalog, token: &[u8]) -> Result<ViewHandle, ApiError> {
    let (version, rest) = token.split_first().ok_or_else(bad_token)?;
    let (claimed, body) = rest
        .split_first_chunk::<MAC_BYTES>()
        .ok_or_else(bad_token)?;
    // Compare the MACs as `blake3::Hash` values, whose comparison takes constant time.
    let is_authentic = blake3::hash(claimed) == blake3::hash(&compute_mac(catalog, body));
    if *version != TOKEN_VERSION || !is_authentic {
        return Err(bad_token());
    }
    match postcard::from_bytes(body) {
        Ok(view) => Ok(view),
        Err(_malformed) => Err(bad_token()),
    }
}

impl RequestScope<'_> {
    /// Decodes the view that `token` refers to, and checks that it belongs to this keyspace and
    /// covers all of its shards.
    pub(crate) fn open_view_token(&self, token: &[u8]) -> Result<ViewHandle, ApiError> {
        let view = open(self.catalog, token)?;
        let covers_all_shards = view.pins.len() == usize::from(self.keyspace.shards);
        if view.keyspace == self.keyspace.id && covers_all_shards {
            Ok(view)
        } else {
            Err(bad_token())
        }
    }
}

/// Returns the read level that directs a read of `shard` to the node that holds that shard's part
/// of the snapshot `view`.
pub(crate) fn read_level_for(view: &ViewHandle, shard: ShardId) -> Result<ReadLevel, ApiError> {
    let pin = view.pins.get(usize::from(shard.0));
    let node = *pin.ok_or_else(bad_token)?;
    Ok(ReadLevel::View { id: view.id, node })
}

fn compute_mac(catalog: &Catalog, body: &[u8]) -> [u8; MAC_BYTES] {
    let mut hasher = blake3::Hasher::new_keyed(&catalog.token_key);
    hasher.update(DOMAIN);
    hasher.update(&catalog.cluster_id.to_be_bytes());
    hasher.update(body);
    let mut mac = [0; MAC_BYTES];
    hasher.finalize_xof().fill(&mut mac);
    mac
}

fn bad_token() -> ApiError {
    ApiError::invalid(
        "BAD_TOKEN",
        "the token of the read view was not issued for this keyspace",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::ZoneId;
    use meridian_core::catalog::{Keyspace, Policy};
    use meridian_core::ids::{KeyspaceId, NodeId};

    fn catalog(secret: u8) -> Catalog {
        let keyspace = Keyspace::new(KeyspaceId(1), "default", 2, Policy::default());
        Catalog {
            revision: 1,
            token_key: [secret; 32],
            keyspaces: [(KeyspaceId(1), keyspace)].into(),
            ..Catalog::default()
        }
    }

    fn view(keyspace: u32, pins: usize) -> ViewHandle {
        ViewHandle {
            id: 7,
            keyspace: KeyspaceId(keyspace),
            pins: vec![NodeId(3); pins],
        }
    }

    #[test]
    fn token_round_trips_its_view() {
        let catalog = catalog(1);
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let token = seal(&catalog, &view(1, 2));
        let opened = scope.open_view_token(&token).unwrap();
        assert_eq!(opened, view(1, 2));
        let level = read_level_for(&opened, ShardId(1)).unwrap();
        let (id, node) = (7, NodeId(3));
        assert_eq!(level, ReadLevel::View { id, node });
        assert!(read_level_for(&opened, ShardId(2)).is_err());
    }

    #[test]
    fn forged_truncated_and_foreign_tokens_are_rejected() {
        let catalog = catalog(1);
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let good = seal(&catalog, &view(1, 2));
        let mut forged = good.to_vec();
        *forged.last_mut().unwrap() ^= 1;
        let bad = [
            forged,
            good[..10].to_vec(),
            Vec::new(),
            seal(&self::catalog(2), &view(1, 2)).to_vec(),
            seal(&catalog, &view(2, 2)).to_vec(),
            seal(&catalog, &view(1, 1)).to_vec(),
        ];
        for token in bad {
            assert_eq!(
                scope.open_view_token(&token).unwrap_err().reason(),
                "BAD_TOKEN"
            );
        }
    }
}
