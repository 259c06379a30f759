//! Serves the requests that backups and restores send to a leader.
//!
//! A restore delivers versions in the same way as another zone replicates its writes. They are
//! numbered without gaps under their own incarnation, so a duplicate is applied only once. Each
//! version keeps the zone and the time of its original write. `kv` sends the versions to each zone
//! of an `async` keyspace.
//!
//! Backup pages are read from a snapshot of the keyspace in `reads::backup_delta`. A restored
//! keyspace gets its name in `control::keyspace_restore`.

use crate::api::backup::{BackupRequest, RestoreProgress};
use crate::api::request::Response;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::consensus::Proposer;
use crate::consensus::access_preconditions::AccessKind;
use crate::core::Core;
use crate::error::Error;
use crate::log::command::{BackupEvent, Op};
use crate::node_context::NodeContext;
use crate::replication::Replicator;
use crate::tracker::RoutedRequest;

impl Core {
    /// Serves a backup or restore request at the leader.
    pub(super) fn handle_backup_request(&mut self, routed: &RoutedRequest, request: BackupRequest) {
        let is_restore = matches!(
            request,
            BackupRequest::RestoreWrite(_) | BackupRequest::RestoreLoad(_)
        );
        let succeeded = self.with_group(routed.group, |replica, node, tracker| {
            let proposer = &mut replica.group.proposer();
            let result = handle_shard_request(proposer, &mut replica.replication, node, request);
            let succeeded = result.is_ok();
            tracker.respond(routed.origin, result);
            succeeded
        });

        // Followers must soon learn the last commit, even if this request added nothing.
        if is_restore && succeeded {
            self.groups.active.insert(routed.group);
        }
    }
}

fn handle_shard_request(
    proposer: &mut Proposer<'_>,
    replication: &mut Replicator,
    node: &NodeContext,
    request: BackupRequest,
) -> Result<Response, Error> {
    let progress = match request {
        BackupRequest::Started { .. } => propose_backup_note(proposer, node, BackupEvent::Started),
        BackupRequest::Completed {
            position, cut_ms, ..
        } => {
            let incarnation = proposer.shard().map(|shard| shard.meta().incarnation);
            // An index into another incarnation's log is meaningless here, so only the time is
            // recorded.
            let is_same_log = incarnation == Some(position.log);
            let through = if is_same_log { position.index } else { 0 };
            propose_backup_note(proposer, node, BackupEvent::Completed { through, cut_ms })
        }
        BackupRequest::RestoreWrite(restored) => {
            let policy = check_restore(proposer, node)?;
            Ok(replication.restore(proposer, *restored, policy))
        }
        BackupRequest::RestoreLoad(page) => {
            check_restore(proposer, node)?;
            let progress = replication.restore_page(proposer, *page, node);
            return Ok(Response::RestoreLoaded(progress));
        }
    };
    progress.map(Response::Backup)
}

fn propose_backup_note(
    proposer: &mut Proposer<'_>,
    node: &NodeContext,
    note: BackupEvent,
) -> Result<RestoreProgress, Error> {
    proposer
        .group()
        .check_preconditions(node, AccessKind::LinearizableRead)?;
    let is_logging_deletions = proposer
        .shard()
        .is_some_and(|shard| shard.meta().deletion_log.is_enabled);
    if note != BackupEvent::Started || !is_logging_deletions {
        proposer.enqueue(Op::Backup(note));
    }
    Ok(RestoreProgress::default())
}

/// Checks that the group may store restored versions now, and returns its keyspace's conflict policy.
fn check_restore(proposer: &Proposer<'_>, node: &NodeContext) -> Result<ConflictPolicy, Error> {
    let keyspace = node.catalog.keyspaces.get(&proposer.id().keyspace);
    let keyspace = keyspace.filter(|keyspace| keyspace.restore_target().is_some());
    let keyspace = keyspace.ok_or(Error::KeyspaceNotFound)?;
    let access = AccessKind::Write {
        needs_space: true,
        depends_on_prior_state: true,
    };
    proposer.group().check_preconditions(node, access)?;
    if node.is_filling_paused(proposer.id()) {
        return Err(Error::DiskFull);
    }

    Ok(node.catalog.conflict_policy(keyspace))
}
