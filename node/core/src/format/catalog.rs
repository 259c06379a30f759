//! The record formats of the catalog. A new feature adds a section (`catalog_sections`), and not a
//! format.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::body::{BodyReader, BodyWriter};
use super::catalog_sections::CatalogSections;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::keyspace_settings::Lineages;
use crate::catalog::node_failures::NodeFailures;
use crate::catalog::pop_policy::PopPolicy;
use crate::catalog::quorum_recovery::RecoveryState;
use crate::catalog::rebuilds::Rebuilds;
use crate::catalog::wan_settings::ReadLeases;
use crate::catalog::{Catalog, Keyspace, NodeRecord};
use crate::ids::{KeyspaceId, NodeId, ReplicaId};
use crate::store::record::{LeveledRecord, RecordError, RecordHeader};

const OLDEST: u8 = 4;
const WITH_LEVEL: u8 = 5;
const WITH_MEMBERS: u8 = 6;
const WITH_CONFLICTS: u8 = 7;
const WITH_ZONE_STATES: u8 = 8;
const WITH_WAN: u8 = 9;
const WITH_SECTIONS: u8 = 10;

fn format_at(level: FeatureLevel) -> u8 {
    if level >= FeatureLevel::CATALOG_SECTIONS {
        WITH_SECTIONS
    } else if level >= FeatureLevel::WAN {
        WITH_WAN
    } else if level >= FeatureLevel::AGREED_TIME {
        WITH_ZONE_STATES
    } else if level >= FeatureLevel::COUNTERS {
        WITH_CONFLICTS
    } else if level >= FeatureLevel::MEMBERS {
        WITH_MEMBERS
    } else if level > FeatureLevel::FIRST {
        WITH_LEVEL
    } else {
        OLDEST
    }
}

/// Returns the part of the lineages that has a column for each field. From `KEYSPACE_SETTINGS` on, the settings share one
/// section instead.
fn in_columns(catalog: &Catalog) -> Lineages {
    if catalog.level < FeatureLevel::KEYSPACE_SETTINGS {
        catalog.lineages.clone()
    } else {
        catalog.lineages.without_settings()
    }
}

impl LeveledRecord for Catalog {
    fn to_record(&self, header: RecordHeader) -> Bytes {
        let lineages = in_columns(self);
        let conflicts = lineages.column(|record| record.settings.conflicts);

        let mut body = BodyWriter::new(format_at(self.level), header, 1024);
        body.put_since(OLDEST, &CatalogBase::from(self));
        body.put_since(WITH_LEVEL, &self.level);
        body.put_since(WITH_MEMBERS, &self.members);
        body.put_since(WITH_CONFLICTS, &conflicts);
        body.put_since(WITH_ZONE_STATES, &self.lease_grace);
        body.put_since(WITH_ZONE_STATES, &self.zone_states);
        body.put_since(WITH_WAN, &WanFields::of(self, &lineages));
        body.put_since(WITH_SECTIONS, &CatalogSections::of(self, &lineages));
        body.finish()
    }

    fn from_record(record: &[u8]) -> Result<(RecordHeader, Self), RecordError> {
        let (header, mut body) = BodyReader::new(record, OLDEST..=WITH_SECTIONS)?;

        let mut catalog = Self::from(body.take::<CatalogBase>()?);
        catalog.level = body.take_since(WITH_LEVEL)?;
        catalog.members = body.take_since(WITH_MEMBERS)?;
        let conflicts: BTreeMap<KeyspaceId, ConflictPolicy> = body.take_since(WITH_CONFLICTS)?;
        catalog.lease_grace = body.take_since(WITH_ZONE_STATES)?;
        catalog.zone_states = body.take_since(WITH_ZONE_STATES)?;
        let wan_fields: WanFields = body.take_since(WITH_WAN)?;
        let sections: CatalogSections = body.take_since(WITH_SECTIONS)?;
        body.finish()?;

        let lineages = &mut catalog.lineages;
        lineages.set_column(conflicts, |record| &mut record.settings.conflicts);
        wan_fields.read_into(&mut catalog);
        sections.read_into(&mut catalog)?;
        Ok((header, catalog))
    }
}

/// The fields of [`Catalog`] with which every format begins.
#[derive(Serialize, Deserialize)]
pub(crate) struct CatalogBase {
    revision: u64,
    cluster_id: u128,
    cluster: String,
    token_key: [u8; 32],
    zones: BTreeMap<ZoneId, String>,
    nodes: BTreeMap<NodeId, NodeRecord>,
    keyspaces: BTreeMap<KeyspaceId, Keyspace>,
    next_keyspace: KeyspaceId,
    control_voters: Vec<ReplicaId>,
}

impl From<&Catalog> for CatalogBase {
    fn from(catalog: &Catalog) -> Self {
        Self {
            revision: catalog.revision,
            cluster_id: catalog.cluster_id,
            cluster: catalog.cluster.clone(),
            token_key: catalog.token_key,
            zones: catalog.zones.clone(),
            nodes: catalog.nodes.clone(),
            keyspaces: catalog.keyspaces.clone(),
            next_keyspace: catalog.next_keyspace,
            control_voters: catalog.control_voters.clone(),
        }
    }
}

impl From<CatalogBase> for Catalog {
    fn from(base: CatalogBase) -> Self {
        Self {
            revision: base.revision,
            cluster_id: base.cluster_id,
            cluster: base.cluster,
            token_key: base.token_key,
            zones: base.zones,
            nodes: base.nodes,
            keyspaces: base.keyspaces,
            next_keyspace: base.next_keyspace,
            control_voters: base.control_voters,
            ..Self::default()
        }
    }
}

/// The fields that the format `WITH_WAN` appends.
#[derive(Default, Serialize, Deserialize)]
struct WanFields {
    wan: WanTables,
    failures: NodeFailures,
    rebuilds: Rebuilds,
    original_shards: BTreeMap<KeyspaceId, u16>,
    recovery: RecoveryState,
    /// The witness of each keyspace that has one, which the layout of its policy lacks.
    witnesses: BTreeMap<KeyspaceId, ZoneId>,
    pops: BTreeMap<KeyspaceId, PopPolicy>,
}

/// The read leases, regions and bandwidth caps.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct WanTables {
    read_leases: BTreeMap<KeyspaceId, ReadLeases>,
    regions: BTreeMap<ZoneId, String>,
    bandwidth_caps: BTreeMap<(ZoneId, ZoneId), u64>,
}

impl WanFields {
    fn of(catalog: &Catalog, lineages: &Lineages) -> Self {
        let keyspaces = catalog.keyspaces.values();
        let witnesses =
            keyspaces.filter_map(|keyspace| Some((keyspace.id, keyspace.policy.witness?)));

        Self {
            wan: WanTables {
                read_leases: lineages.column(|record| record.settings.read_leases),
                regions: catalog.wan.regions.clone(),
                bandwidth_caps: catalog.wan.bandwidth_caps.clone(),
            },
            failures: catalog.failures.clone(),
            rebuilds: catalog.rebuilds.clone(),
            original_shards: lineages.column(|record| record.original_shards),
            recovery: catalog.recovery.clone(),
            witnesses: witnesses.collect(),
            pops: lineages.column(|record| record.settings.pops),
        }
    }

    fn read_into(self, catalog: &mut Catalog) {
        self.wan.read_into(catalog);
        catalog.failures = self.failures;
        catalog.rebuilds = self.rebuilds;
        catalog.recovery = self.recovery;

        let lineages = &mut catalog.lineages;
        lineages.set_column(self.original_shards, |record| &mut record.original_shards);
        lineages.set_column(self.pops, |record| &mut record.settings.pops);

        for (id, keyspace) in &mut catalog.keyspaces {
            keyspace.policy.witness = self.witnesses.get(id).copied();
        }
    }
}

impl WanTables {
    pub(crate) fn read_into(self, catalog: &mut Catalog) {
        let lineages = &mut catalog.lineages;
        lineages.set_column(self.read_leases, |record| &mut record.settings.read_leases);
        catalog.wan.regions = self.regions;
        catalog.wan.bandwidth_caps = self.bandwidth_caps;
    }
}
