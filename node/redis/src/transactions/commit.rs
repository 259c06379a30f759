//! Commits one attempt of a Redis transaction: writes its buffered changes, on condition that the
//! keys that they depend on have not changed since they were read.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::parse_integer;
use meridian_node_server::api_error::ApiError;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::dependencies::Dependencies;
use super::steps::TxnStep;
use crate::backend::KeyspaceClient;
use crate::overlay::{StoredValue, TxnOverlay};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The outcome of an attempt to commit a Redis transaction.
pub(crate) enum CommitOutcome {
    /// The transaction committed. Holds the previous value of each counter that was incremented
    /// without being read.
    Committed(BTreeMap<Bytes, i64>),
    /// Another write has changed a key that the transaction depends on.
    Conflict,
    /// A key that was incremented without being read does not hold an integer, or the sum is out of
    /// range. Or a key that was pushed to without being read is not a list.
    BlindAddFailed,
}

const REPLY_LOST: &str = "UNKNOWN the command was applied, but its reply (new counter values or list lengths) was lost; read the keys to get \
    their current values";

impl KeyspaceClient<'_> {
    /// Commits a transaction that has changes.
    pub(super) async fn commit(
        &self,
        overlay: &TxnOverlay,
        dependencies: &Dependencies<'_>,
        steps: &[TxnStep],
    ) -> Result<CommitOutcome, Reply> {
        let Some(compare) = dependencies.by_results() else {
            // A mirror returns no stamps. If this zone has since become the home zone, the next attempt gets them.
            return match self.mirror_read_level() {
                Some(_) => Err(self.read_only_error()),
                None => Ok(CommitOutcome::Conflict),
            };
        };

        let writes = overlay.actions(most_used_key(overlay, steps));
        let transact = kv::Transact {
            compare,
            then: overlay.blind_keys().map(get_action).chain(writes).collect(),
            ..kv::Transact::default()
        };
        self.send_commit(transact, overlay).await
    }

    async fn send_commit(
        &self,
        transact: kv::Transact,
        overlay: &TxnOverlay,
    ) -> Result<CommitOutcome, Reply> {
        let has_blind_adds = overlay.blind_keys().next().is_some();
        match self
            .execute_one(ShardOp::Client(Operation::Transact(transact)))
            .await
        {
            Ok(WireResponse::Transact(response))
                if has_blind_adds && response.results.is_empty() =>
            {
                Err(Reply::error(REPLY_LOST))
            }
            Ok(WireResponse::Transact(response)) => {
                Ok(CommitOutcome::Committed(previous_values(response)))
            }
            Ok(_) => Err(errors::from_service(
                &ApiError::unexpected_response().into_wire(),
            )),
            Err(error) => match error.reason.as_str() {
                "CONFLICT" => Ok(CommitOutcome::Conflict),
                "NOT_A_NUMBER" | "OUT_OF_RANGE" | "WRONG_TYPE"
                    if has_blind_adds || overlay.members.has_blind_pushes() =>
                {
                    Ok(CommitOutcome::BlindAddFailed)
                }
                _ => Err(errors::from_service(&error)),
            },
        }
    }

    fn read_only_error(&self) -> Reply {
        let keyspace = self.keyspace;
        Reply::error(format!(
            "READONLY keyspace {keyspace} accepts writes only in its home zone; nothing was done (NOT_HOME_ZONE)"
        ))
    }
}

/// Returns the written key that most of `steps` name. The shard of the first write decides a two-phase commit
/// and locks nothing, so the next transaction on that key need not wait.
fn most_used_key<'s>(overlay: &TxnOverlay, steps: &'s [TxnStep]) -> Option<&'s Bytes> {
    let named = || steps.iter().flat_map(TxnStep::keys);
    let mut uses: BTreeMap<&Bytes, usize> = BTreeMap::new();
    for key in named().filter(|key| overlay.is_changed(key)) {
        *uses.entry(key).or_default() += 1;
    }

    let most = uses.values().max()?;
    named().find(|key| uses.get(key) == Some(most))
}

/// Returns a get operation for the commit request, which reads the value of `key` before the
/// transaction changes it.
fn get_action(key: &Bytes) -> kv::Action {
    let get = kv::Get {
        key: key.clone(),
        ..kv::Get::default()
    };
    kv::Action {
        action: Some(kv::action::Action::Get(get)),
    }
}

/// Returns, by key, the values of the incremented counters and the lengths of the lists before the commit, as reported in
/// its `response`.
fn previous_values(response: kv::TransactResponse) -> BTreeMap<Bytes, i64> {
    let results = response.results.into_iter();
    let number = |result: kv::ActionResult| match result.result {
        Some(kv::action_result::Result::Get(get))
            if get
                .siblings
                .iter()
                .any(|sibling| sibling.collection.is_some()) =>
        {
            let list = get
                .siblings
                .into_iter()
                .find_map(|sibling| sibling.collection)?;
            Some((result.key, i64::try_from(list.size).ok()?))
        }
        Some(kv::action_result::Result::Get(get)) => match StoredValue::from_response(get) {
            StoredValue::Present(value) => Some((result.key, parse_integer(&value.bytes)?)),
            StoredValue::Absent | StoredValue::Conflict(_) => None,
        },
        _ => None,
    };
    results.filter_map(number).collect()
}
