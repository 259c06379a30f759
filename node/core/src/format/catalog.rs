//! The record formats of the catalog. A new feature adds a section (`catalog_sections`), and not a
//! format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::body::{BodyReader, BodyWriter};
use super::catalog_sections::CatalogSections;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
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

impl LeveledRecord for Catalog {
    fn to_record(&self, header: RecordHeader) -> Bytes {
        let conflicts = self.lineages.column(|record| record.settings.conflicts);

        let mut body = BodyWriter::new(format_at(self.level), header, 1024);
        body.put_since(OLDEST, &CatalogBase::from(self));
        body.put_since(WITH_LEVEL, &self.level);
        body.put_since(WITH_MEMBERS, &self.members);
        body.put_since(WITH_CONFLICTS, &conflicts);
        body.put_since(WITH_ZONE_STATES, &self.lease_grace);
        body.put_since(WITH_ZONE_STATES, &self.zone_states);
        body.put_since(WITH_WAN, &WanFields::of(self));
        body.put_since(WITH_SECTIONS, &CatalogSections::of(self));
        body.finish()
    }

    fn from_record(record: &[u8]) -> Result<(RecordHeader, Self), RecordError> {
        let (header, mut body) = BodyReader::new(record, OLDEST..=WITH_SECTIONS)?;

        let mut catalog = Self::from(body.take::<CatalogBase<'_>>()?);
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
pub(crate) struct CatalogBase<'a> {
    revision: u64,
    cluster_id: u128,
    cluster: Cow<'a, str>,
    token_key: [u8; 32],
    zones: Cow<'a, BTreeMap<ZoneId, String>>,
    nodes: Cow<'a, BTreeMap<NodeId, NodeRecord>>,
    keyspaces: Cow<'a, BTreeMap<KeyspaceId, Keyspace>>,
    next_keyspace: KeyspaceId,
    control_voters: Cow<'a, [ReplicaId]>,
}

impl<'a> From<&'a Catalog> for CatalogBase<'a> {
    fn from(catalog: &'a Catalog) -> Self {
        Self {
            revision: catalog.revision,
            cluster_id: catalog.cluster_id,
            cluster: Cow::Borrowed(&catalog.cluster),
            token_key: catalog.token_key,
            zones: Cow::Borrowed(&catalog.zones),
            nodes: Cow::Borrowed(&catalog.nodes),
            keyspaces: Cow::Borrowed(&catalog.keyspaces),
            next_keyspace: catalog.next_keyspace,
            control_voters: Cow::Borrowed(&catalog.control_voters),
        }
    }
}

impl From<CatalogBase<'_>> for Catalog {
    fn from(base: CatalogBase<'_>) -> Self {
        Self {
            revision: base.revision,
            cluster_id: base.cluster_id,
            cluster: base.cluster.into_owned(),
            token_key: base.token_key,
            zones: base.zones.into_owned(),
            nodes: base.nodes.into_owned(),
            keyspaces: base.keyspaces.into_owned(),
            next_keyspace: base.next_keyspace,
            control_voters: base.control_voters.into_owned(),
            ..Self::default()
        }
    }
}

impl Serialize for Catalog {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        CatalogBase::from(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Catalog {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        CatalogBase::deserialize(deserializer).map(Self::from)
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
    fn of(catalog: &Catalog) -> Self {
        let lineages = &catalog.lineages;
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
