//! The `Returned` RPC, which lists the writes recovered from a former home zone after a failover.
//! Each call returns one page of one shard's list.

use meridian_core::api::request::{Answer, Query, Read, ReadLevel, Request, Response, ReturnedRow};
use meridian_core::api::returned::{Became, ReturnedWrite};
use meridian_core::catalog::Catalog;
use meridian_core::ids::ShardId;
use meridian_proto::admin::v1 as pb;
use prost::Message as _;

use super::AdminService;
use super::admin::By;
use super::size::{ENVELOPE_BYTES, Page};
use crate::calls::Ask;
use crate::convert::Failure;
use crate::cores::Kind;
use crate::limits::PAGE_BYTES_MAX;

impl AdminService {
    pub(super) async fn returned_page(
        &self,
        asked: pb::ReturnedRequest,
        (verdict, timeout): By,
    ) -> Result<pb::ReturnedResponse, Failure> {
        let catalog = self.calls.shared.catalog();
        let keyspace = catalog
            .keyspace_named(&asked.keyspace)
            .ok_or_else(|| Failure::keyspace_not_found(&asked.keyspace))?;
        let shard = u16::try_from(asked.shard).map(ShardId);
        let shard = shard.ok().filter(|shard| shard.0 < keyspace.shards);
        let Some(shard) = shard else {
            let message = format!(
                "the keyspace has {} shards, so shard {} does not exist",
                keyspace.shards, asked.shard
            );
            return Err(Failure::invalid("BAD_SHARD", message));
        };
        let read = Request::Read(Read {
            keyspace: keyspace.id,
            level: ReadLevel::Linearizable,
            query: Query::Returned {
                shard,
                from: asked.from,
            },
            session: None,
        });
        let ask = Ask {
            kind: Kind::Admin,
            keyspace: keyspace.id,
            shard,
            request: Request::AtHome(Box::new(read)),
            verdict,
        };
        let answer = self.calls.ask_one(ask, timeout).await;
        let answer = answer.map_err(Failure::from_core)?;
        let Response::Read(Answer::Returned { counts, rows, next }) = answer else {
            return Err(Failure::unexpected_answer());
        };
        let mut next = next.unwrap_or_default();
        let mut page = Page::new(PAGE_BYTES_MAX, ENVELOPE_BYTES);
        let mut told = Vec::with_capacity(rows.len());
        for row in rows {
            let row = row_to_wire(&catalog, row);
            if !page.takes(row.encoded_len()) {
                next = row.key;
                break;
            }
            told.push(row);
        }
        Ok(pb::ReturnedResponse {
            shards: u32::from(keyspace.shards),
            writes: counts.writes,
            versions: counts.versions,
            keys: counts.keys,
            rows: told,
            next,
        })
    }
}

fn row_to_wire(catalog: &Catalog, row: ReturnedRow) -> pb::ReturnedKey {
    let writes = row.writes.iter();
    pb::ReturnedKey {
        key: row.key,
        writes: writes.map(|write| write_to_wire(catalog, *write)).collect(),
    }
}

fn write_to_wire(catalog: &Catalog, write: ReturnedWrite) -> pb::ReturnedWrite {
    let became = match write.became {
        Became::Newest => "newest",
        Became::Sibling => "sibling",
        Became::Unseen => "unseen",
    };
    let zone = catalog.zones.get(&write.dot.incarnation.zone());
    pb::ReturnedWrite {
        zone: zone.cloned().unwrap_or_default(),
        counter: write.dot.counter,
        became: became.to_owned(),
    }
}
