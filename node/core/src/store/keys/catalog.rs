//! The storage key and record formats of the catalog (the cluster's metadata), which the control
//! Raft group stores in one record.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::ZoneId;

use super::catalog_sections::CatalogSections;
use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::catalog::Catalog;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::lease_grace_period::LeaseGraceState;
use crate::catalog::membership::MembershipChanges;
use crate::catalog::node_failures::NodeFailures;
use crate::catalog::quorum_recovery::RecoveryState;
use crate::catalog::rebuilds::Rebuilds;
use crate::catalog::wan_settings::WanSettings;
use crate::catalog::zones::ZoneStates;
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::store::record::{self, RecordError, RecordHeader};

/// The catalog's record format from feature level 12 on. It adds the [`CatalogSections`].
const FORMAT: u8 = 10;

/// The catalog's record format at feature level 11. It adds the WAN settings, the dead nodes
/// with the maintenance holds, the rebuilds, the original shard counts of split keyspaces, the results
/// of quorum recoveries, the witness of each keyspace that has one, and where lists may be popped.
const FORMAT_WITH_WAN: u8 = 9;

/// The catalog's record format at feature level 10. It contains the catalog, the feature
/// level, the membership changes, the conflict policies, the grace periods for lost leases, and the
/// zone states.
const FORMAT_WITH_ZONE_STATES: u8 = 8;

/// The catalog's record format at feature level 9. Unlike the next format, it lacks the grace
/// periods for lost leases and the zone states.
const FORMAT_WITH_CONFLICTS: u8 = 7;

/// The catalog's record format at feature levels 3 to 8. It contains the catalog, the feature level
/// and the membership changes.
const FORMAT_WITH_MEMBERS: u8 = 6;

/// The catalog's record format at feature levels 1 and 2. It contains the catalog and the feature
/// level.
const FORMAT_WITH_LEVEL: u8 = 5;

/// The format of feature level 0, which contains only the catalog.
const FORMAT_OLDEST: u8 = 4;

/// The fields that `FORMAT_WITH_WAN` adds to the previous format.
type WanFields = (
    WanSettings,
    NodeFailures,
    Rebuilds,
    BTreeMap<KeyspaceId, u16>,
    RecoveryState,
    BTreeMap<KeyspaceId, ZoneId>,
    BTreeMap<KeyspaceId, crate::catalog::pop_policy::PopPolicy>,
);

type BodyWithMembers = (Catalog, FeatureLevel, MembershipChanges);
type BodyWithConflicts = (BodyWithMembers, BTreeMap<KeyspaceId, ConflictPolicy>);
type BodyWithZoneStates = (BodyWithConflicts, LeaseGraceState, ZoneStates);
type Body = (BodyWithZoneStates, WanFields, CatalogSections);

/// Decodes a record of `FORMAT_WITH_MEMBERS` or later, with defaults for the fields that its format
/// lacks.
fn decode_padded(record: &[u8]) -> Result<(RecordHeader, Body), RecordError> {
    let pad_wan = |(body, wan_fields)| (body, wan_fields, CatalogSections::default());
    let pad_zone_states = |body| pad_wan((body, WanFields::default()));
    let pad_conflicts =
        |body| pad_zone_states((body, LeaseGraceState::default(), ZoneStates::default()));
    let pad_members = |body| pad_conflicts((body, BTreeMap::new()));

    match record.first() {
        Some(&FORMAT_WITH_MEMBERS) => record::decode(record, FORMAT_WITH_MEMBERS)
            .map(|(header, body)| (header, pad_members(body))),
        Some(&FORMAT_WITH_CONFLICTS) => record::decode(record, FORMAT_WITH_CONFLICTS)
            .map(|(header, body)| (header, pad_conflicts(body))),
        Some(&FORMAT_WITH_ZONE_STATES) => record::decode(record, FORMAT_WITH_ZONE_STATES)
            .map(|(header, body)| (header, pad_zone_states(body))),
        Some(&FORMAT_WITH_WAN) => {
            record::decode(record, FORMAT_WITH_WAN).map(|(header, body)| (header, pad_wan(body)))
        }
        Some(_) | None => record::decode(record, FORMAT),
    }
}

/// Maps `[Catalog][0][0]` to the [`Catalog`].
pub struct CatalogKey;

impl CatalogKey {
    /// Returns the storage key of the catalog.
    pub fn encode() -> Vec<u8> {
        begin_key(RecordKind::Catalog, ShardPrefix::NODE, 0)
    }

    /// Encodes the catalog in the record format of its feature level, the cluster-wide version
    /// number that enables new formats.
    pub fn encode_record(header: RecordHeader, catalog: &Catalog) -> Bytes {
        if catalog.level == FeatureLevel::FIRST {
            return record::encode(FORMAT_OLDEST, header, catalog, 1024);
        }
        if catalog.level < FeatureLevel::MEMBERS {
            return record::encode(FORMAT_WITH_LEVEL, header, &(catalog, catalog.level), 1024);
        }
        let members = (catalog, catalog.level, &catalog.members);
        if catalog.level < FeatureLevel::COUNTERS {
            return record::encode(FORMAT_WITH_MEMBERS, header, &members, 1024);
        }
        let with_conflicts = (members, &catalog.conflict_policies);
        if catalog.level < FeatureLevel::AGREED_TIME {
            return record::encode(FORMAT_WITH_CONFLICTS, header, &with_conflicts, 1024);
        }
        let body = (with_conflicts, &catalog.lease_grace, &catalog.zone_states);
        if catalog.level < FeatureLevel::WAN {
            return record::encode(FORMAT_WITH_ZONE_STATES, header, &body, 1024);
        }
        let keyspaces = catalog.keyspaces.values();
        let witnesses: BTreeMap<KeyspaceId, ZoneId> = keyspaces
            .filter_map(|keyspace| Some((keyspace.id, keyspace.policy.witness?)))
            .collect();
        let wan_fields = (
            &catalog.wan,
            &catalog.failures,
            &catalog.rebuilds,
            &catalog.original_shards,
            &catalog.recovery,
            witnesses,
            &catalog.pop_policies,
        );
        if catalog.level < FeatureLevel::CATALOG_SECTIONS {
            return record::encode(FORMAT_WITH_WAN, header, &(body, wan_fields), 1024);
        }
        let sections = CatalogSections::of(catalog);
        record::encode(FORMAT, header, &(body, wan_fields, sections), 1024)
    }

    /// Decodes a catalog record in any supported format.
    pub fn decode_record(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, Catalog), Error> {
        if record.first() == Some(&FORMAT_OLDEST) {
            return record::decode(record, FORMAT_OLDEST).map_err(corruption_at(store_key));
        }
        if record.first() == Some(&FORMAT_WITH_LEVEL) {
            let (header, (catalog, level)): (_, (Catalog, FeatureLevel)) =
                record::decode(record, FORMAT_WITH_LEVEL).map_err(corruption_at(store_key))?;
            return Ok((header, Catalog { level, ..catalog }));
        }

        let (header, (body, wan_fields, sections)) =
            decode_padded(record).map_err(corruption_at(store_key))?;
        let (((catalog, level, members), conflicts), leases, zone_states) = body;
        let (wan, failures, rebuilds, original_shards, recovery, witnesses, pop_policies) =
            wan_fields;
        let mut catalog = Catalog {
            recovery,
            level: level.check_supported()?,
            members,
            conflict_policies: conflicts,
            lease_grace: leases,
            wan,
            failures,
            rebuilds,
            original_shards,
            pop_policies,
            zone_states,
            ..catalog
        };
        for (id, keyspace) in &mut catalog.keyspaces {
            keyspace.policy.witness = witnesses.get(id).copied();
        }
        sections
            .read_into(&mut catalog)
            .map_err(corruption_at(store_key))?;
        Ok((header, catalog))
    }
}
