//! Serves the requests that backups and restores send to a leader.
//!
//! A restore delivers versions in the same way as another zone delivers its effects. They have
//! their own incarnation and are numbered without gaps, so a duplicate is applied only once. Each
//! version keeps the zone and the time of its original write. Other zones receive the versions by
//! replication.
//!
//! Backup pages are read from a view in `reads::backup_delta`. A restored keyspace gets its name in
//! `control::restore`.

use crate::api::backup::{BackupAsk, Received, Restored};
use crate::api::request::Response;
use crate::consensus::Proposer;
use crate::consensus::gate::Asked;
use crate::control::{ControlOp, RestoreOp};
use crate::core::Core;
use crate::desk::Routed;
use crate::error::Error;
use crate::log::command::{BackupNote, Op};
use crate::node::Node;
use crate::replication::Replicator;

impl Core {
    /// Serves a backup or restore request at the leader.
    pub(super) fn backup_asked(&mut self, routed: &Routed, ask: BackupAsk) {
        let op = match ask {
            BackupAsk::Begins { .. } | BackupAsk::Whole { .. } | BackupAsk::RestoreWrite(_) => {
                let restores = matches!(ask, BackupAsk::RestoreWrite(_));
                let is_done = self.in_group(routed.group, |replica, node, desk| {
                    let proposer = &mut replica.group.proposer();
                    let answer = back_up(proposer, &mut replica.replication, node, ask);
                    let is_done = answer.is_ok();
                    desk.answer(routed.origin, answer.map(Response::Backup));
                    is_done
                });
                if restores && is_done {
                    // Activate the group so that followers soon learn the last commit, even if this
                    // request added nothing.
                    self.groups.active.insert(routed.group);
                }
                return;
            }
            BackupAsk::RestoreBegin(mut create) => {
                create.shards.get_or_insert(self.node.config.default_shards);
                let nonce = rand::Rng::random(&mut self.rng);
                RestoreOp::Begin { create, nonce }
            }
            BackupAsk::RestoreEnd { keyspace, give_up } => RestoreOp::End { keyspace, give_up },
        };
        self.control(routed, ControlOp::Restore(op));
    }
}

fn back_up(
    proposer: &mut Proposer<'_>,
    replication: &mut Replicator,
    node: &Node,
    ask: BackupAsk,
) -> Result<Received, Error> {
    match ask {
        BackupAsk::Begins { .. } => note_backup(proposer, node, BackupNote::Begins),
        BackupAsk::Whole { place, cut_ms, .. } => {
            let log = proposer.shard().map(|shard| shard.meta().incarnation);
            // An index into another incarnation's log is meaningless here, so only the time is
            // recorded.
            let same = log == Some(place.log);
            let through = if same { place.index } else { 0 };
            note_backup(proposer, node, BackupNote::Whole { through, cut_ms })
        }
        BackupAsk::RestoreWrite(restored) => take_restored(proposer, replication, node, *restored),
        // These change the catalog, and are proposed to the control group.
        BackupAsk::RestoreBegin(_) | BackupAsk::RestoreEnd { .. } => Ok(Received::default()),
    }
}

fn note_backup(
    proposer: &mut Proposer<'_>,
    node: &Node,
    note: BackupNote,
) -> Result<Received, Error> {
    proposer.group().gate(node, Asked::Newest)?;
    let is_noted = proposer
        .shard()
        .is_some_and(|shard| shard.meta().gone.noted);
    if note != BackupNote::Begins || !is_noted {
        proposer.enqueue(Op::Backup(note));
    }
    Ok(Received::default())
}

fn take_restored(
    proposer: &mut Proposer<'_>,
    replication: &mut Replicator,
    node: &Node,
    restored: Restored,
) -> Result<Received, Error> {
    let keyspace = node.catalog.keyspaces.get(&restored.keyspace);
    let keyspace = keyspace.filter(|keyspace| keyspace.restores().is_some());
    let keyspace = keyspace.ok_or(Error::KeyspaceNotFound)?;
    let asked = Asked::Write {
        takes_room: true,
        heeds_past: true,
    };
    proposer.group().gate(node, asked)?;
    Ok(replication.restore(proposer, restored, node.catalog.conflicts_of(keyspace)))
}
