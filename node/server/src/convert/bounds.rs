//! Validates the bounds of increments.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_core::api::request::{Request, ShardRequest};
use meridian_core::api::write::{SumBounds, WriteIntent};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::bounded_write::Write;

use super::request_scope::{PreparedRequest, RequestScope};
use crate::api_error::ApiError;

impl RequestScope<'_> {
    /// Validates and authorizes an increment with bounds.
    pub(crate) fn prepare_bounded_write(
        &self,
        bounded: kv::BoundedWrite,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        let (write, intent) = self.split_bounds(bounded)?;
        let mut prepared = match write {
            Write::Add(add) => self.prepare_add(add, new_id),
            Write::ChangeFields(change) => self.prepare_change_fields(change, new_id),
        }?;
        if let Request::Shard(ShardRequest::Write(write, _)) = &mut prepared.request {
            write.intent = intent;
        }
        Ok(prepared)
    }

    /// Returns the increment, and the intent that has its bounds.
    pub(super) fn split_bounds(
        &self,
        bounded: kv::BoundedWrite,
    ) -> Result<(Write, WriteIntent), ApiError> {
        if self.keyspace.policy.has_concurrent_zones() {
            return Err(invalid(
                "two zones of an async keyspace could both pass a bound; use a sync or snapshot keyspace, or give each zone \
                 its share in a keyspace with only that zone",
            ));
        }

        let write = bounded.write.ok_or_else(|| ApiError::missing("write"))?;
        let mut counters = incremented_counters(&write)?;
        let convert = |bounds: kv::Bounds| {
            let (min, max) = (
                bounds.min.unwrap_or(i64::MIN),
                bounds.max.unwrap_or(i64::MAX),
            );
            if min > max {
                return Err(invalid("the minimum of a bound is above its maximum"));
            }
            if !counters.remove(&bounds.field) {
                return Err(invalid(
                    "each bound must name another counter or field that the write increments",
                ));
            }
            Ok(SumBounds {
                field: bounds.field,
                min,
                max,
            })
        };
        let bounds = bounded
            .bounds
            .into_iter()
            .map(convert)
            .collect::<Result<_, _>>()?;
        Ok((write, WriteIntent::IfWithin(bounds)))
    }
}

/// Returns the fields that `write` increments. `None` stands for a plain counter.
fn incremented_counters(write: &Write) -> Result<BTreeSet<Option<Bytes>>, ApiError> {
    let Write::ChangeFields(change) = write else {
        return Ok([None].into());
    };
    if change.intent != i32::from(kv::Intent::Blind) {
        return Err(invalid(
            "a write with bounds cannot also have a condition or replace the map",
        ));
    }

    let adds = change
        .fields
        .iter()
        .filter(|field| matches!(field.change, Some(kv::field_change::Change::Add(_))));
    Ok(adds.map(|field| Some(field.name.clone())).collect())
}

fn invalid(message: &str) -> ApiError {
    ApiError::invalid("INVALID_ARGUMENT", message)
}
