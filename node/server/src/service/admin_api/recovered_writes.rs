//! The `Returned` RPC, which lists the writes recovered from a former home zone after a failover.
//! Each call returns one page of one shard's list.

use meridian_core::api::recovered_writes::{RecoveredWrite, RecoveredWriteOutcome};
use meridian_core::api::request::{
    Query, Read, ReadLevel, ReadResult, RecoveredKey, Request, Response,
};
use meridian_core::catalog::Catalog;
use meridian_core::ids::ShardId;
use meridian_proto::admin::v1 as pb;
use prost::Message as _;

use super::AdminCtx;
use crate::api_error::ApiError;
use crate::core_client::CoreCall;
use crate::limits::PAGE_BYTES_MAX;
use crate::service::AdminService;
use crate::service::keyspace_lookup::find_keyspace;
use crate::service::size_limit::{ENVELOPE_BYTES, PageBudget};
use crate::usage::RequestKind;

impl AdminService {
    pub(super) async fn recovered_writes_page(
        &self,
        request: pb::ReturnedRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::ReturnedResponse, ApiError> {
        let catalog = self.calls.cluster.catalog();
        let keyspace = find_keyspace(&self.calls, &catalog, &request.keyspace)?;
        let shard = u16::try_from(request.shard).map(ShardId);
        let shard = shard.ok().filter(|shard| shard.0 < keyspace.shards);
        let Some(shard) = shard else {
            let message = format!(
                "the keyspace has {} shards, so shard {} does not exist",
                keyspace.shards, request.shard
            );
            return Err(ApiError::invalid("BAD_SHARD", message));
        };
        let read = Request::from(Read {
            keyspace: keyspace.id,
            level: ReadLevel::Linearizable,
            query: Query::RecoveredWrites {
                shard,
                from: request.from,
            },
            session: None,
        });
        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace: keyspace.id,
            shard,
            request: read.with_forwarding(true),
            authorized,
        };
        let result = self.calls.call(call, timeout).await;
        let result = result.map_err(ApiError::from_core)?;
        let Response::Read(ReadResult::RecoveredWrites { counts, rows, next }) = result else {
            return Err(ApiError::unexpected_response());
        };
        let mut next = next.unwrap_or_default();
        let mut page = PageBudget::new(PAGE_BYTES_MAX, ENVELOPE_BYTES);
        let mut encoded = Vec::with_capacity(rows.len());
        for row in rows {
            let row = row_to_wire(&catalog, row);
            if !page.try_add(row.encoded_len()) {
                next = row.key;
                break;
            }
            encoded.push(row);
        }
        Ok(pb::ReturnedResponse {
            shards: u32::from(keyspace.shards),
            writes: counts.writes,
            versions: counts.versions,
            keys: counts.keys,
            rows: encoded,
            next,
        })
    }
}

fn row_to_wire(catalog: &Catalog, row: RecoveredKey) -> pb::ReturnedKey {
    let writes = row.writes.iter();
    pb::ReturnedKey {
        key: row.key,
        writes: writes.map(|write| write_to_wire(catalog, *write)).collect(),
    }
}

fn write_to_wire(catalog: &Catalog, write: RecoveredWrite) -> pb::ReturnedWrite {
    let outcome = match write.outcome {
        RecoveredWriteOutcome::Newest => "newest",
        RecoveredWriteOutcome::Sibling => "sibling",
        RecoveredWriteOutcome::Unseen => "unseen",
    };
    let zone = catalog.zones.get(&write.dot.incarnation.zone());
    pb::ReturnedWrite {
        zone: zone.cloned().unwrap_or_default(),
        counter: write.dot.counter,
        became: outcome.to_owned(),
    }
}
