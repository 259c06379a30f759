//! Reports the states that this core has of retained copies, so that a promotion or a quorum
//! recovery can choose among them. See `catalog::zone_copies`.

use super::{DueControlReport, Mirrors};
use crate::api::quorum_recovery::ReplicaSurvey;
use crate::catalog::GroupReport;
use crate::catalog::zone_copies::{
    Fallback, RetainedCopy, RetainedCopyId, RetainedReport, RetainedShard, RetainedState,
    RetainedStates,
};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::node_context::NodeContext;
use crate::shard::load_meta;
use crate::store::keys::{CompleteGeneration, MirrorShardKey, ShardPrefix};

impl Mirrors {
    /// Returns the due reports for the fallbacks that have not chosen a copy yet.
    pub(super) fn tick_fallbacks(&mut self, node: &NodeContext) -> Vec<DueControlReport> {
        let fallbacks = &node.catalog.copies.fallbacks;
        self.fallback_reports
            .retain(|keyspace, _| fallbacks.contains_key(keyspace));

        let searching = fallbacks
            .iter()
            .filter(|(_, fallback)| fallback.source.is_none());
        searching
            .map(|(keyspace, fallback)| self.report_retained(node, *keyspace, fallback))
            .collect()
    }

    fn report_retained(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        fallback: &Fallback,
    ) -> DueControlReport {
        let group = node.catalog.keyspaces.get(&keyspace)?.groups.first()?.id;
        let states = retained_states(node, node.catalog.copies.candidates(fallback));
        let states = node
            .ok_or_report(states)
            .filter(|states| !states.is_empty())?;
        let report = GroupReport::Retained(RetainedReport {
            states,
            down: node.routes.down.clone(),
            at_ms: node.now.wall_ms,
        });

        let last_report = self.fallback_reports.entry(keyspace).or_default();
        let is_due = last_report.try_record(&report, node.now);
        is_due.then_some(((group, report), last_report.attempts))
    }
}

/// Returns this core's retained shards in the form of a recovery's survey.
pub(crate) fn survey_retained(node: &NodeContext) -> Result<Vec<ReplicaSurvey>, Error> {
    let copies = node.catalog.copies.retained.iter();
    let states = retained_states(node, copies.map(|(id, copy)| (*id, copy)))?;

    let mut surveys = Vec::new();
    for ((copy, shard, holder), states) in states {
        let states = states.into_iter();
        surveys
            .extend(states.map(|state| ReplicaSurvey::of_retained((copy, shard, holder), state)));
    }
    Ok(surveys)
}

/// Returns the states of the shards of `copies` of which this core is a holder.
fn retained_states<'a>(
    node: &NodeContext,
    copies: impl Iterator<Item = (RetainedCopyId, &'a RetainedCopy)>,
) -> Result<RetainedStates, Error> {
    let own = node.config.node;
    let mut states = RetainedStates::new();
    for (id, copy) in copies {
        for (shard, location) in copy.numbered_shards() {
            if node.is_own_shard(shard) && location.is_held_by(own) {
                states.insert((id, shard, own), states_of(node, (id.0, shard), location)?);
            }
        }
    }
    Ok(states)
}

fn states_of(
    node: &NodeContext,
    place: (KeyspaceId, ShardId),
    location: &RetainedShard,
) -> Result<Vec<RetainedState>, Error> {
    let Some(group) = location.group else {
        let generations = stored_generations(node, place)?.into_iter();
        let states = generations.map(|stored| RetainedState {
            cut: (stored.generation, stored.view),
            index: stored.index,
            complete_at_ms: stored.cut_ms,
        });
        return Ok(states.collect());
    };

    let meta = load_meta(&*node.engine, group)?;
    let filled = meta.filter(|meta| meta.applied >= location.fill_index);
    let state = filled.map(|meta| RetainedState {
        cut: (0, 0),
        index: meta.applied,
        complete_at_ms: if location.has_all_writes {
            meta.hlc.wall_ms()
        } else {
            0
        },
    });
    Ok(state.into_iter().collect())
}

fn stored_generations(
    node: &NodeContext,
    (keyspace, shard): (KeyspaceId, ShardId),
) -> Result<Vec<CompleteGeneration>, Error> {
    let key = MirrorShardKey::encode(ShardPrefix { keyspace, shard });
    let Some(record) = node.engine.get(&key)? else {
        return Ok(Vec::new());
    };
    Ok(MirrorShardKey::decode_record(&key, &record)?
        .complete
        .into_iter()
        .collect())
}
