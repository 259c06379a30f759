//! The optional numbered sections at the end of the catalog's record.
//!
//! A feature stores its part of the catalog in a section of its own, and needs no new record format.
//!
//! Invariants:
//! * a section that has its default value is omitted, so a feature changes no stored byte until it
//!   is used;
//! * an unknown section is an error. A node that skipped it would drop it from the next record.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::keyspace_settings::{Lineages, Setting};
use crate::ids::KeyspaceId;
use crate::store::record::{self, RecordError};

// The numbers are stored, so they are never changed or reused.
const GRANTS_REQUIRED: u16 = 1;
const ZONE_COPIES: u16 = 2;
const HASH_TAGS: u16 = 3;
const LOSSES: u16 = 4;
const SIZE_QUOTAS: u16 = 5;
const USER_RATES: u16 = 6;
const DELETED_EPOCH: u16 = 7;
const PINNED_LEADERS: u16 = 8;
const BUSY_NODES: u16 = 9;
const HISTORY_LENGTHS: u16 = 10;
const STRICT_ZONES: u16 = 11;
const SETTINGS: u16 = 12;
const DENIES_UNKNOWN_NAMES: u16 = 13;
const INDEXES: u16 = 14;

/// The encoded sections of a catalog, by number.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CatalogSections(BTreeMap<u16, Vec<u8>>);

/// Decodes a section that has a value for each lineage, from which `settings_of` makes its settings.
fn read_settings<T: DeserializeOwned, S: IntoIterator<Item = Setting>>(
    catalog: &mut Catalog,
    bytes: &[u8],
    settings_of: impl Fn(T) -> S,
) -> Result<(), RecordError> {
    for (lineage, value) in record::decode_body::<BTreeMap<KeyspaceId, T>>(bytes)? {
        catalog.lineages.update(lineage, |record| {
            let stored = record.settings.specified().chain(settings_of(value));
            record.settings = stored.collect();
        });
    }
    Ok(())
}

impl CatalogSections {
    /// Encodes the sections of `catalog`. `columns` has the fields of its lineages that take a section each.
    pub(super) fn of(catalog: &Catalog, columns: &Lineages) -> Self {
        let mut sections = Self::default();
        sections.insert(GRANTS_REQUIRED, &catalog.grants_required);
        sections.insert(DENIES_UNKNOWN_NAMES, &catalog.denies_unknown_names);
        sections.insert(ZONE_COPIES, &catalog.copies);
        sections.insert(LOSSES, &catalog.losses);
        sections.insert(USER_RATES, &catalog.user_rates);
        sections.insert(DELETED_EPOCH, &catalog.deleted_epoch);
        sections.insert(BUSY_NODES, &catalog.busy_nodes);
        sections.insert(INDEXES, &catalog.indexes);

        let tagged = columns.column(|record| record.has_hash_tags.then_some(()));
        sections.insert(HASH_TAGS, &tagged.into_keys().collect::<Vec<_>>());
        sections.insert(
            SIZE_QUOTAS,
            &columns.column(|record| record.settings.max_bytes),
        );
        sections.insert(
            PINNED_LEADERS,
            &columns.column(|record| record.settings.leaders?),
        );
        sections.insert(
            HISTORY_LENGTHS,
            &columns.column(|record| record.settings.history_ms),
        );
        sections.insert(
            STRICT_ZONES,
            &columns.column(|record| record.settings.strict_zones),
        );

        if catalog.level >= FeatureLevel::KEYSPACE_SETTINGS {
            let lists = catalog.lineages.column(|record| {
                (!record.settings.is_empty())
                    .then(|| record.settings.specified().collect::<Vec<_>>())
            });
            sections.insert(SETTINGS, &lists);
        }
        sections
    }

    /// Decodes the sections into `catalog`, whose other sections keep their values.
    pub(super) fn read_into(&self, catalog: &mut Catalog) -> Result<(), RecordError> {
        for (number, bytes) in &self.0 {
            match *number {
                GRANTS_REQUIRED => catalog.grants_required = record::decode_body(bytes)?,
                DENIES_UNKNOWN_NAMES => catalog.denies_unknown_names = record::decode_body(bytes)?,
                ZONE_COPIES => catalog.copies = record::decode_body(bytes)?,
                HASH_TAGS => {
                    for lineage in record::decode_body::<Vec<KeyspaceId>>(bytes)? {
                        catalog
                            .lineages
                            .update(lineage, |record| record.has_hash_tags = true);
                    }
                }
                LOSSES => catalog.losses = record::decode_body(bytes)?,
                SIZE_QUOTAS => read_settings(catalog, bytes, |max| [Setting::MaxSize(max)])?,
                USER_RATES => catalog.user_rates = record::decode_body(bytes)?,
                DELETED_EPOCH => catalog.deleted_epoch = record::decode_body(bytes)?,
                PINNED_LEADERS => {
                    read_settings(catalog, bytes, |layout| [Setting::Leaders(Some(layout))])?;
                }
                BUSY_NODES => catalog.busy_nodes = record::decode_body(bytes)?,
                INDEXES => catalog.indexes = record::decode_body(bytes)?,
                HISTORY_LENGTHS => read_settings(catalog, bytes, |time| [Setting::History(time)])?,
                STRICT_ZONES => {
                    read_settings(catalog, bytes, |is_on| [Setting::StrictZones(is_on)])?;
                }
                SETTINGS => read_settings(catalog, bytes, |list: Vec<Setting>| list)?,
                unknown => {
                    return Err(RecordError::body(format!(
                        "the catalog has section {unknown}, which a newer release wrote; run that release"
                    )));
                }
            }
        }
        Ok(())
    }

    fn insert<T: Serialize + Default + PartialEq>(&mut self, number: u16, value: &T) {
        if *value != T::default() {
            self.0.insert(number, record::append(Vec::new(), value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::feature_level::FeatureLevel;
    use crate::store::keys::CatalogKey;
    use crate::store::record::RecordHeader;

    fn catalog() -> Catalog {
        Catalog {
            level: FeatureLevel::CATALOG_SECTIONS,
            ..Catalog::default()
        }
    }

    #[test]
    fn unused_feature_has_no_section() {
        assert!(
            CatalogSections::of(&catalog(), &Lineages::default())
                .0
                .is_empty()
        );
    }

    #[test]
    fn section_survives_the_stored_record() {
        let catalog = Catalog {
            grants_required: true,
            ..catalog()
        };

        let record = CatalogKey::encode_record(RecordHeader::default(), &catalog);
        let (_, decoded) = CatalogKey::decode_record(&CatalogKey::encode(), &record).unwrap();

        assert_eq!(decoded, catalog);
    }

    #[test]
    fn unknown_or_malformed_section_is_rejected() {
        let read = |number, bytes: &[u8]| {
            CatalogSections([(number, bytes.to_vec())].into()).read_into(&mut catalog())
        };

        let unknown = read(999, &[1]).unwrap_err().to_string();
        assert!(unknown.contains("section 999"), "{unknown}");
        assert!(read(GRANTS_REQUIRED, &[7]).is_err());
        assert!(read(GRANTS_REQUIRED, &[]).is_err());
    }
}
