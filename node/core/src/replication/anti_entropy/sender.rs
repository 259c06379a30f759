//! The sending side of anti-entropy: serves range hashes, key states and op ids from a view of the
//! shard (rule 11).
//!
//! One view is kept open for each round, and is closed when it has been idle for a while. The
//! sender only responds to requests; `receiver` drives the round.

use crate::api::message::Replication;
use crate::consensus::Proposer;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, Side};
use crate::limits::{
    COMPARE_OP_IDS_MAX, COMPARE_RANGE_KEYS, COMPARE_RANGES_MAX, COMPARE_STATES_BYTES_MAX,
    VIEW_IDLE_MS_MAX, VIEW_TOLD_MS_MAX,
};
use crate::replication::ReplicationContext;
use crate::replication::quarantine::may_offer;
use crate::replication::sender::{CompareView, Sender};
use crate::shard::anti_entropy;
use crate::time::Now;

impl Sender {
    /// Responds to an anti-entropy request from a peer.
    pub(in crate::replication) fn compare_asked(
        &mut self,
        proposer: &mut Proposer<'_>,
        side: Side,
        node: NodeId,
        body: Replication,
        context: &mut ReplicationContext<'_>,
    ) {
        let answer = match body {
            Replication::CompareOpen { session } => self.compare_open(proposer, session, context),
            Replication::CompareHashes { session, from } => {
                self.with_view(proposer.id(), session, context.now, |group, view| {
                    let ranges = anti_entropy::range_hashes(
                        &*view.view,
                        group,
                        &from,
                        COMPARE_RANGES_MAX,
                        COMPARE_RANGE_KEYS,
                    )?;
                    Ok(Replication::CompareRanges {
                        session,
                        from,
                        ranges,
                    })
                })
            }
            Replication::CompareFetch { session, from, to } => {
                self.with_view(proposer.id(), session, context.now, |group, view| {
                    let (states, end) = anti_entropy::states(
                        &*view.view,
                        group,
                        &from,
                        &to,
                        COMPARE_STATES_BYTES_MAX,
                    )?;
                    Ok(Replication::CompareStates {
                        session,
                        from,
                        to: end,
                        states,
                    })
                })
            }
            Replication::CompareRecall {
                session,
                from,
                received,
            } => self.with_view(proposer.id(), session, context.now, |group, view| {
                let asked = (from.as_ref(), &received);
                let recalled = anti_entropy::recall(&*view.view, group, asked, COMPARE_OP_IDS_MAX)?;
                view.told |= recalled.next.is_empty();
                Ok(Replication::CompareRecalled {
                    session,
                    from,
                    next: recalled.next,
                    floor_ms: recalled.floor_ms,
                    operations: recalled.operations,
                })
            }),
            Replication::Subscribe { .. }
            | Replication::Effects { .. }
            | Replication::MustCompare
            | Replication::CompareRecalled { .. }
            | Replication::CompareOpened { .. }
            | Replication::CompareRanges { .. }
            | Replication::CompareStates { .. }
            | Replication::CompareLost { .. } => return,
        };
        match answer {
            Ok(answer) => context.send(proposer.id(), side, node, answer),
            Err(error) => context.out.unreadable(&error),
        }
    }

    fn compare_open(
        &mut self,
        proposer: &mut Proposer<'_>,
        session: u64,
        context: &ReplicationContext<'_>,
    ) -> Result<Replication, Error> {
        if let Some(open) = self.views.get(&session) {
            return Ok(Replication::CompareOpened {
                session,
                snapshot: open.snapshot.clone(),
            });
        }
        let Some(snapshot) = proposer.shard().map(|shard| shard.meta().received.clone()) else {
            return Ok(Replication::CompareLost { session });
        };
        // A shard that is running its own anti-entropy round is still a valid source. Each key
        // holds at least the writes in the vector, and any further writes are in the key's context.
        // If such a shard were rejected, two zones that repair from each other would wait forever.
        if context.views_left == 0 || !may_offer(proposer.group(), context) {
            return Ok(Replication::CompareLost { session });
        }
        if let Some(own) = proposer.shard().map(|shard| shard.meta().incarnation) {
            proposer.offered(own, snapshot.get(own));
        }
        let view = context.engine.view().map_err(Error::from)?;
        let open = CompareView {
            view,
            snapshot: snapshot.clone(),
            used_at: context.now,
            told: false,
        };
        self.views.insert(session, open);
        Ok(Replication::CompareOpened { session, snapshot })
    }

    fn with_view(
        &mut self,
        id: GroupId,
        session: u64,
        now: Now,
        answer: impl FnOnce(GroupId, &mut CompareView) -> Result<Replication, Error>,
    ) -> Result<Replication, Error> {
        let Some(view) = self.views.get_mut(&session) else {
            return Ok(Replication::CompareLost { session });
        };
        view.used_at = now;
        answer(id, view)
    }

    /// Closes the views that have been idle for a while, because an open view keeps obsolete files
    /// on disk.
    pub(in crate::replication) fn close_idle_views(&mut self, now: Now) {
        self.views.retain(|_, view| {
            let kept_ms = if view.told {
                VIEW_TOLD_MS_MAX
            } else {
                VIEW_IDLE_MS_MAX
            };
            now.mono_ns < view.used_at.after_ms(kept_ms)
        });
    }
}
