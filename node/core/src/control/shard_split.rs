//! The rules for starting a split: an alter whose successor has the same policy and a multiple of the
//! shard count. `keyspace_alter` applies its stages.

use crate::catalog::{Catalog, Keyspace};
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::limits::SHARDS_MAX;

/// Returns the successor of `old` if it is already being split into `shards` shards.
pub(super) fn find_identical_split(
    catalog: &Catalog,
    old: &Keyspace,
    shards: u16,
) -> Option<KeyspaceId> {
    let successor = catalog.keyspaces.get(&old.alter.as_ref()?.successor)?;
    (successor.shards == shards && shards > old.shards).then_some(successor.id)
}

/// Checks that `shards` is a multiple of the current count, and within the limit.
pub(super) fn check_shard_count(old: &Keyspace, shards: u16) -> Result<(), Error> {
    let (name, current) = (&old.name, old.shards);
    if shards < current {
        return Err(Error::InvalidArgument {
            message: format!(
                "keyspace {name} has {current} shards, and shards cannot be merged; to use fewer, create another keyspace and copy the \
             data with kv export and kv import"
            ),
        });
    }
    if shards > SHARDS_MAX || !shards.is_multiple_of(current) {
        let multiples = [2, 3].map(|factor| current.saturating_mul(factor));
        let example = multiples.into_iter().rfind(|count| *count <= SHARDS_MAX);
        let advice = example.map_or_else(
            || "to use another count, create a keyspace and copy the data with kv export and kv import".to_owned(),
            |count| format!("for example: kv keyspace alter {name} --shards {count}"),
        );
        return Err(Error::InvalidArgument {
            message: format!(
                "the new shard count of keyspace {name} must be a multiple of {current}, and at most {SHARDS_MAX}; {advice}"
            ),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::request::{AlterAction, KeyspaceAlter, Response};
    use crate::catalog::PolicyChange;
    use crate::control::keyspace_alter::{alter_keyspace, tests::catalog};

    fn alter(catalog: &mut Catalog, request: AlterAction) -> Result<Response, Error> {
        let alter = KeyspaceAlter {
            name: "default".to_owned(),
            request,
            local_zone: meridian_causal::ZoneId(1),
        };
        alter_keyspace(catalog, alter, 5)
    }

    #[test]
    fn split_creates_one_successor_however_often_it_is_requested() {
        let mut catalog = catalog();
        let first = alter(&mut catalog, AlterAction::Split { shards: 6 }).unwrap();
        assert_eq!(
            alter(&mut catalog, AlterAction::Split { shards: 6 }),
            Ok(first)
        );
        let keyspaces: Vec<_> = catalog.keyspaces.values().collect();
        let [old, new] = keyspaces[..] else {
            panic!("{keyspaces:?}")
        };
        assert_eq!((old.shards, new.shards, new.groups.len()), (2, 6, 18));
        assert_eq!(catalog.original_shard_count(new), 2);
        assert!(new.policy.has_same_placement(&old.policy) && new.policy.epoch > old.policy.epoch);
    }

    #[test]
    fn other_changes_are_rejected_during_a_split() {
        let mut catalog = catalog();
        alter(&mut catalog, AlterAction::Split { shards: 6 }).unwrap();
        let others = [2, 4].map(|shards| AlterAction::Split { shards });
        for other in others
            .into_iter()
            .chain([AlterAction::Change(PolicyChange::default())])
        {
            let error = alter(&mut catalog, other).unwrap_err();
            assert!(
                error.to_string().contains("already being altered"),
                "{error}"
            );
        }
    }

    #[test]
    fn current_count_and_invalid_counts_change_nothing() {
        let (mut catalog, before) = (catalog(), catalog());
        assert!(alter(&mut catalog, AlterAction::Split { shards: 2 }).is_ok());
        for (shards, advice) in [
            (0, "kv export"),
            (1, "kv export"),
            (5, "--shards 6"),
            (258, "at most 256"),
        ] {
            let error = alter(&mut catalog, AlterAction::Split { shards }).unwrap_err();
            assert!(error.to_string().contains(advice), "{error}");
        }
        assert_eq!(catalog, before);
    }
}
