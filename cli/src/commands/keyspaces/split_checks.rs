//! The checks and warnings of `kv keyspace alter --shards`.

use meridian_client::proto::admin::v1 as wire;

use crate::exit::Failure;

/// Fails unless the keyspace has `shards` shards, or is being split into that many.
pub(super) fn check_accepted(keyspace: &wire::Keyspace, shards: u32) -> Result<(), Failure> {
    let target = keyspace.altering.as_ref().map(|altering| altering.shards);
    if keyspace.shards == shards || target == Some(shards) {
        return Ok(());
    }
    Err(Failure::other(format!(
        "keyspace {} is not being split: the split was canceled; check with: kv status",
        keyspace.name
    )))
}

/// Returns the warning that a split interrupts the reads from mirrors, if the keyspace has any.
pub(super) fn mirror_warning(policy: &wire::Policy) -> Option<String> {
    (policy.mode == "snapshot" && policy.zones.len() != 1)
        .then(|| "each mirror copies the keyspace again in full, and its reads fail with STALE until it has done so".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_that_ignores_the_shard_count_is_an_error() {
        let mut keyspace = wire::Keyspace {
            shards: 3,
            ..wire::Keyspace::default()
        };
        assert!(check_accepted(&keyspace, 3).is_ok());
        assert!(check_accepted(&keyspace, 9).is_err());
        keyspace.altering = Some(wire::Altering {
            shards: 9,
            ..wire::Altering::default()
        });
        assert!(check_accepted(&keyspace, 9).is_ok());
    }
}
