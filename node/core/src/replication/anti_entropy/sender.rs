//! The sending side of anti-entropy: serves range hashes, sibling sets and op ids from a view of
//! the shard (rule 11).
//!
//! One view is kept open for each round, and is closed when it has been idle for a while. The
//! sender only responds to requests; `receiver` drives the round.

use bytes::Bytes;

use crate::api::peer_message::{RangeKeyHashes, ReplicationMessage};
use crate::config::BugSwitch;
use crate::consensus::Proposer;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicationEndpoint};
use crate::limits::{
    ANTI_ENTROPY_DIFFERENCES_MAX, ANTI_ENTROPY_OP_IDS_MAX, ANTI_ENTROPY_RANGE_KEYS,
    ANTI_ENTROPY_RANGES_MAX, ANTI_ENTROPY_STATES_BYTES_MAX, VIEW_IDLE_MS_MAX, VIEW_LINGER_MS_MAX,
};
use crate::replication::ReplicationContext;
use crate::replication::quarantine::can_send_own_writes;
use crate::replication::sender::{AntiEntropyView, EffectSender};
use crate::replication::work_share::WorkShare;
use crate::shard::replication::{anti_entropy, key_comparison};
use crate::time::Now;

impl AntiEntropyView {
    fn range_hashes(
        &mut self,
        group: GroupId,
        session: u64,
        from: Bytes,
        share: WorkShare,
    ) -> Result<ReplicationMessage, Error> {
        let page = anti_entropy::range_hashes(
            &*self.view,
            group,
            self.filter,
            &from,
            share.of(ANTI_ENTROPY_RANGES_MAX),
            ANTI_ENTROPY_RANGE_KEYS,
        )?;
        if self.unhashed_from.as_ref() == Some(&from) {
            let end = page.ranges.last().map(|(end, _)| end.clone());
            self.unhashed_from = end.filter(|end| !end.is_empty());
            self.hashed_bytes += u64::try_from(page.bytes).unwrap_or(0);
        }

        Ok(ReplicationMessage::AntiEntropyRanges {
            session,
            from,
            ranges: page.ranges,
        })
    }

    fn states(
        &self,
        group: GroupId,
        session: u64,
        from: Bytes,
        to: &[u8],
    ) -> Result<ReplicationMessage, Error> {
        let bytes_max = ANTI_ENTROPY_STATES_BYTES_MAX;
        let (states, to) =
            anti_entropy::read_states(&*self.view, group, self.filter, &from, to, bytes_max)?;
        Ok(ReplicationMessage::AntiEntropyStates {
            session,
            from,
            to,
            states,
        })
    }

    fn differences(
        &self,
        group: GroupId,
        session: u64,
        ranges: &[RangeKeyHashes],
        share: WorkShare,
        omits_last: BugSwitch,
    ) -> Result<ReplicationMessage, Error> {
        let limit = share.of(ANTI_ENTROPY_DIFFERENCES_MAX);
        let mut found =
            key_comparison::find_differences(&*self.view, group, self.filter, ranges, limit)?;
        found.ranges.pop_if(|_| omits_last.is_on());

        Ok(ReplicationMessage::AntiEntropyDifferences {
            session,
            from: ranges
                .first()
                .map(|range| range.from.clone())
                .unwrap_or_default(),
            differences: found.ranges,
            next: found.next,
        })
    }
}

impl EffectSender {
    /// Responds to an anti-entropy request from a peer.
    pub(in crate::replication) fn serve_anti_entropy(
        &mut self,
        proposer: &mut Proposer<'_>,
        side: ReplicationEndpoint,
        node: NodeId,
        body: ReplicationMessage,
        context: &mut ReplicationContext<'_>,
    ) {
        let share = context.anti_entropy_share;
        let response = match body {
            ReplicationMessage::AntiEntropyOpen { session } => {
                self.open_view(proposer, side, session, context)
            }
            ReplicationMessage::AntiEntropyHashes { session, from } => {
                self.with_view(proposer.id(), session, context.now, |group, view| {
                    view.range_hashes(group, session, from, share)
                })
            }
            ReplicationMessage::AntiEntropyCompareKeys { session, ranges } => {
                let omits_last = context.config.injected_bugs.omit_last_difference;
                self.with_view(proposer.id(), session, context.now, |group, view| {
                    view.differences(group, session, &ranges, share, omits_last)
                })
            }
            ReplicationMessage::AntiEntropyCopyKeys { session, from } => {
                if let Some(view) = self.views.get_mut(&session) {
                    view.request_page(proposer.id(), from, node, context);
                    return self.send_copied_pages(proposer.id(), context);
                }
                Ok(ReplicationMessage::AntiEntropyLost { session })
            }
            ReplicationMessage::AntiEntropyFetch { session, from, to } => {
                self.with_view(proposer.id(), session, context.now, |group, view| {
                    view.states(group, session, from, &to)
                })
            }
            ReplicationMessage::AntiEntropyFetchOpIds {
                session,
                from,
                received,
            } => self.with_view(proposer.id(), session, context.now, |group, view| {
                let request = (from.as_ref(), &received);
                let limit = share.of(ANTI_ENTROPY_OP_IDS_MAX);
                let page =
                    anti_entropy::read_op_ids(&*view.view, (group, view.filter), request, limit)?;
                view.is_finished |= page.next.is_empty();
                Ok(ReplicationMessage::AntiEntropyOpIds {
                    session,
                    from,
                    next: page.next,
                    floor_ms: page.floor_ms,
                    operations: page.operations,
                })
            }),
            ReplicationMessage::Subscribe { .. }
            | ReplicationMessage::Effects { .. }
            | ReplicationMessage::CheckTombstones { .. }
            | ReplicationMessage::NeedsAntiEntropy
            | ReplicationMessage::AntiEntropyOpIds { .. }
            | ReplicationMessage::AntiEntropyOpened { .. }
            | ReplicationMessage::AntiEntropyRanges { .. }
            | ReplicationMessage::AntiEntropyStates { .. }
            | ReplicationMessage::AntiEntropyDifferences { .. }
            | ReplicationMessage::AntiEntropyCopied { .. }
            | ReplicationMessage::AntiEntropyLost { .. } => return,
        };
        match response {
            Ok(response) => context.send(proposer.id(), side, node, response),
            Err(error) => context.out.report_read_error(&error),
        }
    }

    fn open_view(
        &mut self,
        proposer: &mut Proposer<'_>,
        side: ReplicationEndpoint,
        session: u64,
        context: &ReplicationContext<'_>,
    ) -> Result<ReplicationMessage, Error> {
        if let Some(open) = self.views.get(&session) {
            return Ok(ReplicationMessage::AntiEntropyOpened {
                session,
                snapshot: open.snapshot.clone(),
            });
        }
        let Some(snapshot) = proposer.shard().map(|shard| shard.meta().received.clone()) else {
            return Ok(ReplicationMessage::AntiEntropyLost { session });
        };
        // A shard that is running its own anti-entropy round is still a valid source. Each key
        // holds at least the writes in the vector, and any further writes are in the key's context.
        // If such a shard were rejected, two zones that repair from each other would wait forever.
        if context.views_left == 0 || !can_send_own_writes(proposer.group(), context) {
            return Ok(ReplicationMessage::AntiEntropyLost { session });
        }
        if let Some(own) = proposer.shard().map(|shard| shard.meta().incarnation) {
            proposer.record_sent(own, snapshot.get(own));
        }
        let view = context.engine.view().map_err(Error::from)?;
        let open = AntiEntropyView {
            view: view.into(),
            next_page: None,
            snapshot: snapshot.clone(),
            filter: context.key_filter(proposer.id(), side),
            receiver: side,
            unhashed_from: Some(Bytes::new()),
            hashed_bytes: 0,
            used_at: context.now,
            is_finished: false,
        };
        self.views.insert(session, open);
        Ok(ReplicationMessage::AntiEntropyOpened { session, snapshot })
    }

    fn with_view(
        &mut self,
        id: GroupId,
        session: u64,
        now: Now,
        respond: impl FnOnce(GroupId, &mut AntiEntropyView) -> Result<ReplicationMessage, Error>,
    ) -> Result<ReplicationMessage, Error> {
        let Some(view) = self.views.get_mut(&session) else {
            return Ok(ReplicationMessage::AntiEntropyLost { session });
        };
        view.used_at = now;
        respond(id, view)
    }

    /// Closes the storage views of anti-entropy rounds that have been idle for a while, because an
    /// open snapshot keeps obsolete files on disk.
    pub(in crate::replication) fn close_idle_views(&mut self, now: Now) {
        self.views.retain(|_, view| {
            let timeout_ms = if view.is_finished {
                VIEW_LINGER_MS_MAX
            } else {
                VIEW_IDLE_MS_MAX
            };
            now.mono_ns < view.used_at.after_ms(timeout_ms)
        });
    }
}
