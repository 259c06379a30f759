//! The storage key and record formats of the catalog, which the control group stores in one record.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Kind, Place, at, prefix};
use crate::catalog::Catalog;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::leases::Leases;
use crate::catalog::level::Level;
use crate::catalog::members::Members;
use crate::catalog::zones::Zones;
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::store::record::{self, Header};

/// The format from feature level 10 on. It contains the catalog, the feature level, the membership
/// changes, the conflict policies, the lease grace state and the zone states.
const FORMAT: u8 = 8;

/// The format of feature level 9, which lacks the lease grace state and the zone states.
const FORMAT_OF_COUNTS: u8 = 7;

/// The format of feature levels 3 to 8, which also lacks the conflict policies.
const FORMAT_OF_MEMBERS: u8 = 6;

/// The format of feature levels 1 and 2, which also lacks the membership changes.
const FORMAT_OF_LEVELS: u8 = 5;

/// The format of feature level 0, which contains only the catalog.
const FORMAT_BEFORE: u8 = 4;

/// Maps `[Catalog][0][0]` to the [`Catalog`].
pub struct CatalogKey;

impl CatalogKey {
    /// Returns the storage key of the catalog.
    pub fn encode() -> Vec<u8> {
        prefix(Kind::Catalog, Place::NODE, 0)
    }

    /// Encodes the catalog in the format of its own feature level.
    pub fn encode_record(header: Header, catalog: &Catalog) -> Bytes {
        if catalog.level == Level::FIRST {
            return record::encode(FORMAT_BEFORE, header, catalog, 1024);
        }
        if catalog.level < Level::MEMBERS {
            return record::encode(FORMAT_OF_LEVELS, header, &(catalog, catalog.level), 1024);
        }
        let members = (catalog, catalog.level, &catalog.members);
        if catalog.level < Level::COUNTS {
            return record::encode(FORMAT_OF_MEMBERS, header, &members, 1024);
        }
        let counts = (members, &catalog.conflicts);
        if catalog.level < Level::AGREED_TIME {
            return record::encode(FORMAT_OF_COUNTS, header, &counts, 1024);
        }
        let newest = (counts, &catalog.leases, &catalog.zone_states);
        record::encode(FORMAT, header, &newest, 1024)
    }

    /// Decodes a catalog record in any supported format.
    pub fn decode_record(stored: &[u8], record: &[u8]) -> Result<(Header, Catalog), Error> {
        if record.first() == Some(&FORMAT_BEFORE) {
            return record::decode(record, FORMAT_BEFORE).map_err(at(stored));
        }
        if record.first() == Some(&FORMAT_OF_LEVELS) {
            let (header, (catalog, level)): (_, (Catalog, Level)) =
                record::decode(record, FORMAT_OF_LEVELS).map_err(at(stored))?;
            return Ok((header, Catalog { level, ..catalog }));
        }
        type OfMembers = (Catalog, Level, Members);
        type OfCounts = (OfMembers, BTreeMap<KeyspaceId, Conflicts>);
        type Newest = (OfCounts, Leases, Zones);
        let (header, newest): (_, Newest) = match record.first() {
            Some(&FORMAT_OF_MEMBERS) => {
                let (header, members) =
                    record::decode(record, FORMAT_OF_MEMBERS).map_err(at(stored))?;
                let counts = (members, BTreeMap::new());
                (header, (counts, Leases::default(), Zones::default()))
            }
            Some(&FORMAT_OF_COUNTS) => {
                let (header, counts) =
                    record::decode(record, FORMAT_OF_COUNTS).map_err(at(stored))?;
                (header, (counts, Leases::default(), Zones::default()))
            }
            Some(_) | None => record::decode(record, FORMAT).map_err(at(stored))?,
        };
        let (((catalog, level, members), conflicts), leases, zone_states) = newest;
        let catalog = Catalog {
            level: level.check_known()?,
            members,
            conflicts,
            leases,
            zone_states,
            ..catalog
        };
        Ok((header, catalog))
    }
}
