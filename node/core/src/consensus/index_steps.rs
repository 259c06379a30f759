//! Proposes the steps with which a shard follows the catalog's secondary indexes: it takes over their definitions, and
//! then builds one after another.
//!
//! A shard has one step in flight. The progress is in the shard's metadata, so the next leader continues it.

use super::Group;
use super::index_progress::is_step;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::shard::indexes::build;
use crate::store::shard_indexes::{ShardIndex, ShardIndexes};

/// The pause of a build whose next keys are unreadable.
const RETRY_MS: u64 = 1_000;

/// Queues the next step, if this replica leads and one is due. A build takes its keys from `budget`.
pub(crate) fn advance(group: &mut Group, node: &NodeContext, budget: &mut usize) {
    let meta = group.shard().map(crate::shard::Shard::meta);
    let Some(meta) = meta.filter(|meta| meta.feature_level >= FeatureLevel::INDEXES) else {
        return;
    };
    let (definitions, unfinished) = (
        new_definitions(group, &meta.indexes, node),
        meta.indexes.unfinished(),
    );
    if (definitions.is_none() && unfinished.is_none()) || !can_propose(group) {
        return;
    }

    let is_paused = group
        .index_progress
        .pause
        .is_some_and(|(_, until_ns)| node.now.mono_ns < until_ns);
    let step = match (definitions, unfinished) {
        (Some(definitions), _) => Ok(definitions),
        (None, Some(state)) if *budget > 0 && !is_paused => plan_build(group, state, node, budget),
        (None, _) => return,
    };
    group.index_progress.pause = step
        .as_ref()
        .err()
        .map(|error| (error.reason(), node.now.after_ms(RETRY_MS)));

    // The disk monitor reports a shortage itself.
    if step != Err(Error::DiskFull)
        && let Some(step) = node.ok_or_report(step)
    {
        group.enqueue(step);
    }
}

fn can_propose(group: &Group) -> bool {
    let is_in_flight = group.index_progress.proposed > (group.term(), group.machine.applied())
        || group.queue.iter().any(is_step);
    group.has_applied_in_term() && !is_in_flight
}

/// Returns the step that gives the shard the catalog's indexes, unless it has those, or later ones.
fn new_definitions(group: &Group, own: &ShardIndexes, node: &NodeContext) -> Option<Op> {
    let revision = node.catalog.revision;
    if revision <= own.revision
        && !node
            .config
            .injected_bugs
            .indexes
            .follow_stale_catalog
            .is_on()
    {
        return None;
    }

    let defined = own.difference(&node.catalog, group.id.keyspace)?;
    let indexes = defined.values().cloned().collect();
    Some(Op::SetIndexes { revision, indexes })
}

fn plan_build(
    group: &Group,
    state: &ShardIndex,
    node: &NodeContext,
    budget: &mut usize,
) -> Result<Op, Error> {
    let (id, short) = (group.id, node.nodes_short_of_space());
    let record = node.catalog.group_of(id.keyspace, id.shard, id.zone);
    if record.is_some_and(|record| {
        record
            .voters
            .iter()
            .any(|voter| short.contains(&voter.node()))
    }) {
        return Err(Error::DiskFull);
    }
    build::plan_step(&*node.engine, id.into(), state, budget)
}
