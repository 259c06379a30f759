//! Sends a transaction whose commands all use one set, sorted set or list as a single write. The store
//! evaluates it when it applies it, so it needs no earlier read and cannot conflict.

use bytes::Bytes;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::member_op::Action;
use meridian_proto::kv::v1::operation::Operation;

use super::outcome::TxnOutcome;
use super::steps::TxnStep;
use crate::backend::KeyspaceClient;
use crate::commands::{self, CommandArgs, MemberCommand, parse_member_command};
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::random_seed::random_seed;

impl KeyspaceClient<'_> {
    /// Returns `None` if `steps` must run as a transaction. That is also the case if one of them fails,
    /// because the store then rejects all, whereas Redis runs the others.
    pub(super) async fn write_members(
        &self,
        steps: &[TxnStep],
    ) -> Result<Option<TxnOutcome>, Reply> {
        let Some((key, commands)) = parse(steps) else {
            return Ok(None);
        };
        let change = kv::ChangeMembers {
            key: key.clone(),
            ops: commands
                .iter()
                .flat_map(|command| command.ops.iter().cloned())
                .collect(),
            ..kv::ChangeMembers::default()
        };
        if may_refill(&change.ops) {
            return Ok(None);
        }

        let mut results = match self
            .execute_one(ShardOp::Client(Operation::ChangeMembers(change)))
            .await
        {
            Ok(WireResponse::Write(write)) => write.results.into_iter(),
            Ok(_) => Vec::new().into_iter(),
            Err(error) if error.effect() == kv::Effect::None && !error.retryable => {
                return Ok(None);
            }
            Err(error) => return Err(errors::from_service(&error)),
        };
        let reply = |command: MemberCommand| {
            let results = results.by_ref().take(command.ops.len());
            command.format.to_reply(results.collect())
        };
        Ok(Some(TxnOutcome {
            replies: Some(commands.into_iter().map(reply).collect()),
            has_written: true,
            ..TxnOutcome::default()
        }))
    }
}

/// Returns the key and the commands of `steps`, if all are valid commands on the same collection.
fn parse(steps: &[TxnStep]) -> Option<(&Bytes, Vec<MemberCommand>)> {
    let key = steps.first()?.keys().next()?;
    let parse_step = |step: &TxnStep| {
        let TxnStep::Data { args, .. } = step else {
            return None;
        };
        let args = Some(CommandArgs(args)).filter(|args| args.key() == key)?;
        parse_member_command(commands::lookup(args.at(0))?.name, args, random_seed()).ok()?
    };
    Some((key, steps.iter().map(parse_step).collect::<Option<_>>()?))
}

/// Returns whether `ops` may empty the collection and then add to it. In Redis, that removes its TTL.
fn may_refill(ops: &[kv::MemberOp]) -> bool {
    let adds =
        |op: &kv::MemberOp| matches!(op.action(), Action::Add | Action::Increment | Action::Push);
    let mut from_removal = ops.iter().skip_while(|op| !op.is_write() || adds(op));
    from_removal.any(adds)
}
