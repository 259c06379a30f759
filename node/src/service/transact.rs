//! Transactions, validations and views: builds their requests to the cores and combines the
//! results.

use std::time::Duration;

use meridian_core::api::request::{Answer, Request, Response};
use meridian_core::catalog::users::Right;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::VIEW_MS_MAX;
use meridian_proto::kv::v1 as kv;

use super::CallContext;
use super::KvService;
use super::serving::{Single, Worded};
use crate::access::{Verdict, What};
use crate::calls::Ask;
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::convert::transactions::ShardCompare;
use crate::convert::views;
use crate::cores::Kind;

/// The core that receives all requests to close a view. It notifies the other cores.
const CLOSING_CORE: usize = 0;

/// Builds the request that checks whether one shard's comparisons hold.
pub(super) fn validation(scope: &Scope<'_>, part: ShardCompare) -> Result<Ask, Failure> {
    let prepared = scope.validation(part)?;
    Ok(Ask {
        kind: Kind::Validate,
        keyspace: scope.keyspace.id,
        shard: prepared.shard,
        request: prepared.request,
        verdict: prepared.verdict,
    })
}

impl KvService {
    /// Sends validation requests to their shards, and returns whether all comparisons hold.
    pub(super) async fn all_hold(
        &self,
        asks: Vec<Ask>,
        timeout: Duration,
    ) -> Result<bool, Failure> {
        let mut all = true;
        for answer in self.calls.ask(asks, timeout).await {
            let Response::Read(Answer::Holds(holds)) = answer.map_err(Failure::from_core)? else {
                return Err(Failure::unexpected_answer());
            };
            all &= holds;
        }
        Ok(all)
    }

    /// Executes the one-shot transaction of a unary call.
    pub(super) async fn transact_once(
        &self,
        keyspace: &str,
        transact: kv::Transact,
        by: CallContext<'_>,
    ) -> Result<kv::TransactResponse, Failure> {
        let singles = vec![Single::Transact(transact)];
        let mut answers = self.singles(keyspace, singles, by).await?;
        match answers.pop() {
            Some(Ok(Worded::Transact(done))) => Ok(done),
            Some(Ok(Worded::Get(_) | Worded::Write(_) | Worded::Validate(_))) => {
                Err(Failure::unexpected_answer())
            }
            Some(Err(failure)) => Err(failure),
            None => Err(Failure::unanswered(None)),
        }
    }

    /// Opens a view of a keyspace. The cores coordinate new views in round-robin order.
    pub(super) async fn open_view(
        &self,
        keyspace: &str,
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<kv::ViewOpenResponse, Failure> {
        self.admit()?;
        let catalog = self.calls.shared.catalog();
        let scope = Scope::find(
            &catalog,
            keyspace,
            self.calls.shared.zone,
            self.calls.shared.clock.times(),
        )?;
        let verdict = rights.judge(Right::Read, What::Part(scope.keyspace))?;
        let keyspace = scope.keyspace.id;
        let ask = ask(keyspace, Request::ViewOpen { keyspace }, verdict);
        let core = self.calls.next_core();
        let answer = self.calls.ask_core(core, ask, timeout).await;
        let Response::ViewOpened(view) = answer.map_err(Failure::from_core)? else {
            return Err(Failure::unexpected_answer());
        };
        Ok(kv::ViewOpenResponse {
            view: views::seal(&catalog, &view),
            open_ms_max: u32::try_from(VIEW_MS_MAX).unwrap_or(u32::MAX),
            served_by: Some(self.calls.shared.served_by()),
            stamp_ms: scope.times.stamp_ms,
        })
    }

    /// Closes a view on all nodes that hold it.
    pub(super) async fn close_view(
        &self,
        token: &[u8],
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<(), Failure> {
        let catalog = self.calls.shared.catalog();
        let view = views::open(&catalog, token)?;
        let verdict = match catalog.keyspaces.get(&view.keyspace) {
            Some(keyspace) => rights.judge(Right::Read, What::Part(keyspace))?,
            // The keyspace has been deleted, so the rest of the view is cleaned up without a
            // request.
            None => return Ok(()),
        };
        let ask = ask(view.keyspace, Request::ViewClose { view }, verdict);
        let answer = self.calls.ask_core(CLOSING_CORE, ask, timeout).await;
        let Response::ViewClosed = answer.map_err(Failure::from_core)? else {
            return Err(Failure::unexpected_answer());
        };
        Ok(())
    }
}

fn ask(keyspace: KeyspaceId, request: Request, verdict: Verdict) -> Ask {
    Ask {
        kind: Kind::View,
        keyspace,
        shard: ShardId(0),
        request,
        verdict,
    }
}
