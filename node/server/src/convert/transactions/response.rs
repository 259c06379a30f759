//! Converts the outcome of a transaction to a response of the client API.

use bytes::Bytes;
use meridian_causal::Dot;
use meridian_core::api::request::ReadLevel;
use meridian_core::api::transaction::{ActionResult, TransactionResult};
use meridian_core::error::EffectStatus;
use meridian_proto::kv::v1 as kv;

use crate::api_error::{ApiError, op_id_to_wire};
use crate::convert::maps::require_whole;
use crate::convert::request_scope::{ActionKeys, RequestScope};
use crate::convert::responses::ResponseMeta;

impl RequestScope<'_> {
    /// Builds the response to a transaction. `keys` are the keys of its actions.
    ///
    /// Fails if read results are missing, which means that another node omitted them because they
    /// were too large to send.
    pub(crate) fn transact_response(
        &self,
        transacted: &TransactionResult,
        keys: &ActionKeys,
        meta: ResponseMeta,
    ) -> Result<kv::TransactResponse, ApiError> {
        let level_zones = keys.level_zones.map_or(0, u32::from);
        let keys = if transacted.succeeded {
            &keys.then
        } else {
            &keys.otherwise
        };
        let is_not_stored = transacted.repeated && transacted.results.is_empty();
        if transacted.results.len() < keys.len() && !is_not_stored {
            let wrote = !transacted.results.is_empty();
            let effect = if wrote {
                EffectStatus::Applied
            } else {
                EffectStatus::None
            };
            return Err(ApiError::results_too_large(effect).with_op_id(Some(transacted.op_id)));
        }
        let has_written = transacted
            .results
            .iter()
            .any(|result| matches!(result, ActionResult::Written(_)));
        for (key, result) in keys.iter().zip(&transacted.results) {
            if let ActionResult::Read(set) = result {
                let effect = if has_written {
                    EffectStatus::Applied
                } else {
                    EffectStatus::None
                };
                require_whole(key, set.map(), effect)
                    .map_err(|error| error.with_op_id(Some(transacted.op_id)))?;
            }
        }
        let results = keys.iter().zip(&transacted.results);
        Ok(kv::TransactResponse {
            succeeded: transacted.succeeded,
            results: results
                .map(|(key, result)| self.action_result(key, result, transacted))
                .collect(),
            parts: u32::from(transacted.parts),
            mode: self.keyspace.policy.mode.name().to_owned(),
            zones: self.zone_names(&transacted.zones),
            degraded: transacted.degraded,
            op_id: Some(op_id_to_wire(transacted.op_id)),
            repeated: transacted.repeated,
            served_by: meta.served_by,
            stamp_ms: meta.stamp_ms,
            level_zones,
        })
    }

    fn action_result(
        &self,
        key: &Bytes,
        result: &ActionResult,
        transacted: &TransactionResult,
    ) -> kv::ActionResult {
        use kv::action_result::Result as Wire;
        let result = match result {
            ActionResult::Read(set) => {
                let level = ReadLevel::Linearizable;
                Wire::Get(self.get_response(key, set, level, ResponseMeta::default()))
            }
            ActionResult::Written(written) => {
                let dot = written.as_ref().map(|(dot, _)| *dot);
                Wire::Write(self.action_receipt(dot, transacted))
            }
        };
        kv::ActionResult {
            key: key.clone(),
            result: Some(result),
        }
    }

    fn action_receipt(&self, dot: Option<Dot>, transacted: &TransactionResult) -> kv::Receipt {
        let zones = self.zone_names(&transacted.zones);
        kv::Receipt {
            degraded: transacted.degraded,
            ..self.receipt(dot, zones, transacted.op_id)
        }
    }
}
