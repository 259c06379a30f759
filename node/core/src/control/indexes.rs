//! Creates and drops the secondary indexes of a keyspace in the catalog. The shards follow by themselves.

use super::validation::{check_name, invalid_argument};
use crate::catalog::Catalog;
use crate::catalog::indexes::{Index, IndexChanges, IndexId};
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::limits::INDEXES_MAX;

/// Applies all changes or none. Repeating them has no effect, so a request can be sent again.
pub(super) fn apply(
    catalog: &mut Catalog,
    lineage: KeyspaceId,
    changes: IndexChanges,
) -> Result<(), Error> {
    let mut indexes = catalog.indexes.get(&lineage).cloned().unwrap_or_default();
    indexes.retain(|name, _| changes.get(name) != Some(&None));

    // Revisions never repeat, not even after a quorum recovery.
    let mut id = IndexId(catalog.revision * INDEXES_MAX as u64);
    for (name, definition) in changes {
        check_name("index", &name)?;
        match (indexes.get(&name), definition) {
            (Some(index), Some(definition)) if index.definition != definition => {
                return Err(invalid_argument(format!(
                    "index {name} exists with another definition; choose another name, or drop it first: kv index drop {name}"
                )));
            }
            (None, Some(definition)) => {
                indexes.insert(name, Index { id, definition });
                id.0 += 1;
            }
            (Some(_), Some(_)) | (_, None) => {}
        }
    }

    if indexes.len() > INDEXES_MAX {
        let quantity = "the number of the keyspace's indexes";
        return Err(Error::too_large(quantity, indexes.len(), INDEXES_MAX));
    }
    if indexes.is_empty() {
        catalog.indexes.remove(&lineage);
    } else {
        catalog.indexes.insert(lineage, indexes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::indexes::IndexDefinition;

    const LINEAGE: KeyspaceId = KeyspaceId(3);

    fn change(catalog: &mut Catalog, name: &str, prefix: Option<&str>) -> Result<(), Error> {
        let definition = prefix.map(|prefix| IndexDefinition::parse(prefix, &["a:text"]).unwrap());
        apply(catalog, LINEAGE, [(name.to_owned(), definition)].into())?;
        catalog.revision += 1;
        Ok(())
    }

    #[test]
    fn index_keeps_its_id_until_it_is_dropped() {
        let mut catalog = Catalog::default();
        let id = |catalog: &Catalog| catalog.indexes[&LINEAGE]["a"].id;
        change(&mut catalog, "a", Some("p/")).unwrap();
        let first = id(&catalog);

        change(&mut catalog, "a", Some("p/")).unwrap();
        assert_eq!(id(&catalog), first);

        change(&mut catalog, "a", None).unwrap();
        change(&mut catalog, "a", None).unwrap();
        assert!(catalog.indexes.is_empty());
        change(&mut catalog, "a", Some("p/")).unwrap();
        assert_ne!(id(&catalog), first);
    }

    #[test]
    fn other_definition_bad_name_or_ninth_index_changes_nothing() {
        let mut catalog = Catalog::default();
        for number in 0..INDEXES_MAX {
            change(&mut catalog, &number.to_string(), Some("p/")).unwrap();
        }

        let before = catalog.clone();
        for (name, prefix) in [("0", Some("q/")), ("a b", None), ("ninth", Some("p/"))] {
            assert!(change(&mut catalog, name, prefix).is_err(), "{name}");
            assert_eq!(catalog, before);
        }
    }
}
