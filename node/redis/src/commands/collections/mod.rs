//! Commands for sets, sorted sets and lists.
//!
//! Most are a few operations on one key, with a rule for formatting their results. Such a
//! [`MemberCommand`] is sent to the store as it is, or runs in a transaction's overlay.
//!
//! | module | responsibility |
//! |---|---|
//! | `sets`, `sorted_sets`, `lists` | the commands of each type |
//! | `list_search`, `multi_pop`, `score_aggregation` | `LPOS` and `LINSERT`; `LMPOP` and `ZMPOP`; `ZUNIONSTORE` and `ZINTERSTORE` |
//! | `score_ranges` | the arguments of `ZRANGE` and similar commands |
//! | `member_command` | the parsed form of a command |
//! | `member_format` | converts results to replies |
//! | `blocking` | the arguments of blocking pops, and their behavior in a transaction |

mod blocking;
pub(super) mod list_search;
pub(super) mod lists;
mod member_command;
mod member_format;
pub(super) mod multi_pop;
pub(super) mod score_aggregation;
mod score_ranges;
pub(super) mod sets;
mod sorted_sets;

pub(crate) use blocking::BlockingPop;
pub(super) use blocking::pop_without_blocking;
pub(crate) use member_command::MemberCommand;
pub(crate) use member_format::{MemberFormat, failure_reply};

use super::args::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// Translates the command `name`, whose arity has been checked. Returns `None` for any other kind of
/// command. `seed` determines a random choice.
pub(crate) fn parse_member_command(
    name: &str,
    args: CommandArgs<'_>,
    seed: u64,
) -> Result<Option<MemberCommand>, Reply> {
    match name.as_bytes().first() {
        Some(b's') => sets::parse(name, args, seed),
        Some(b'z') => sorted_sets::parse(name, args, seed),
        Some(_) | None => lists::parse(name, args),
    }
}

/// Runs a [`MemberCommand`] in a transaction.
pub(super) fn run(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let name = super::lookup(args.at(0)).map_or("", |spec| spec.name);
    let command =
        parse_member_command(name, args, overlay.next_seed())?.ok_or_else(errors::syntax)?;
    let results = command
        .ops
        .into_iter()
        .map(|op| overlay.run_member_op(args.key(), op));
    let results = results.collect::<Result<_, _>>()?;
    overlay.reply_with_length(args.key());
    Ok(command.format.to_reply(results))
}
