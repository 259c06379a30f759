//! Commits one attempt of a Redis transaction: writes its buffered changes, on condition that the
//! keys that they depend on have not changed since they were read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::parse_integer;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_node_server::api_error::ApiError;
use meridian_node_server::service::{CallContext, ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;

use super::injected_bugs::INJECTED_BUGS;
use super::read_set::ReadSet;
use super::steps::TxnStep;
use super::watched_keys::WatchedKeys;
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
    pub(crate) async fn commit(
        &self,
        overlay: &TxnOverlay,
        read_set: &ReadSet,
        watched: &WatchedKeys,
        steps: &[TxnStep],
    ) -> Result<CommitOutcome, Reply> {
        let compared = overlay
            .dependencies()
            .iter()
            .chain(watched.versions().keys());
        let compared: BTreeSet<&Bytes> = compared
            .chain(overlay.members.heavily_used_keys())
            .collect();
        let (has_changes, is_mirror) = (overlay.has_changes(), self.mirror_read_level().is_some());
        // An unchanged key also has unchanged results.
        let results = overlay
            .members
            .comparisons()
            .filter(|results| !compared.contains(&results.key));
        let mut compare: Vec<kv::Compare> = results
            .map(|results| kv::Compare {
                compare: Some(kv::compare::Compare::Members(results)),
            })
            .collect();
        // One linearizable read is consistent by itself.
        let skips_check = INJECTED_BUGS.skip_single_read_validation.is_on();
        let unchecked_max = usize::from(!read_set.has_tentative_reads() || skips_check);
        if !has_changes && (compared.len() + compare.len() <= unchecked_max || is_mirror) {
            return Ok(CommitOutcome::Committed(BTreeMap::new()));
        }
        for key in compared {
            let stamp = read_set.version(key).map(|version| version.stamp);
            let Some(stamp) = stamp.filter(|stamp| !stamp.is_empty()) else {
                // The key was read from a mirror, which returns no stamps. If this zone has since
                // become the home zone, the next attempt gets stamps.
                return if is_mirror {
                    Err(self.read_only_error())
                } else {
                    Ok(CommitOutcome::Conflict)
                };
            };
            let unchanged = kv::Unchanged {
                key: key.clone(),
                stamp,
            };
            compare.push(kv::Compare {
                compare: Some(kv::compare::Compare::Unchanged(unchanged)),
            });
        }
        if !has_changes {
            return self.validate_reads(compare).await;
        }

        let may_put_then_add = self.has_feature_level(FeatureLevel::PUT_THEN_ADD);
        let writes = overlay.actions(may_put_then_add, most_used_key(overlay, steps));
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
        match self.execute_one(ShardOp::Transact(transact)).await {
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

    /// Checks that the keys of a read-only transaction are unchanged, which proves that all values
    /// that it read were current at the same time.
    async fn validate_reads(&self, compare: Vec<kv::Compare>) -> Result<CommitOutcome, Reply> {
        let holds = self.read_with_retries(|timeout| {
            let access = CallContext::new(&self.permissions, timeout);
            self.service
                .comparisons_hold(self.keyspace, compare.clone(), access)
        });
        Ok(if holds.await? {
            CommitOutcome::Committed(BTreeMap::new())
        } else {
            CommitOutcome::Conflict
        })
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
