//! A simulated client that makes backups concurrently with the workload and the faults. It sends
//! requests in the same order as `kv backup create`.
//!
//! ```text
//! each shard   BackupRequest: begin        the shard starts to record deleted keys
//!              ViewOpen                    one point in time across all shards
//! each shard   Changed: deleted, entries   changes since the client's copy of the shard;
//!                                          all keys if the shard cannot list the changes
//! each shard   BackupRequest: complete     the shard discards the earlier deletion records
//! ```
//!
//! If the view is lost, the shards that were read completely from it become the base for
//! incremental reads from the next view. They are never part of the resulting backup themselves.
//!
//! This module does no I/O and has no clock; `workloads::backups` sends its requests.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::backup::{
    BackupPage, BackupQuery, BackupRequest, BackupSelection, ChangedKey,
};
use meridian_core::api::request::{
    LocalRequest, Query, Read, ReadLevel, ReadResult, Request, Response, ShardRequest,
};
use meridian_core::api::transaction::ViewHandle;
use meridian_core::ids::{KeyspaceId, ShardId};
use rand::rngs::SmallRng;

use super::{BackupCounts, CompletedBackup, ShardBackup};
use crate::client::should_retry;
use crate::rng::{MS, RandomDraws, SEC};

/// Maximum number of attempts for one request.
const ATTEMPTS_MAX: u32 = 6;

/// Maximum number of views that one backup opens and loses before it is abandoned.
const VIEWS_MAX: u32 = 4;

/// Fraction of backups that read so slowly that they must send keep-alive requests to keep their
/// snapshot open.
const SLOW_SHARE: f64 = 0.15;

/// One request in the sequence that makes a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
enum BackupStep {
    Begin(ShardId),
    Open,
    Read {
        shard: ShardId,
        selection: BackupSelection,
        from: Bytes,
    },
    Close,
    End(ShardId),
}

impl BackupStep {
    fn reads(&self, expected: BackupSelection) -> bool {
        matches!(self, Self::Read { selection, .. } if *selection == expected)
    }
}

/// The state machine of a client that makes one backup after another.
#[derive(Debug)]
pub struct BackupClient {
    /// Statistics about this client's backups.
    pub counts: BackupCounts,
    rng: SmallRng,
    shards: u16,
    max_pause_ns: u64,
    zone: usize,
    is_slow: bool,
    /// The remaining requests, in the order in which they will be sent.
    steps: VecDeque<BackupStep>,
    /// Number of failed attempts of the first request in `steps`.
    failures: u32,
    /// Number of views that became unreadable during the current backup.
    views_lost: u32,
    view: Option<ViewHandle>,
    opened_ns: (u64, u64),
    /// The most recently read contents of each shard, from this or an earlier snapshot. Incremental
    /// reads start from these.
    base_shards: BTreeMap<ShardId, Arc<ShardBackup>>,
    /// The shards that have been read completely from the current view.
    view_shards: BTreeMap<ShardId, Arc<ShardBackup>>,
    /// The changes received so far for the shard that is being read.
    changes: Vec<ChangedKey>,
}

impl BackupClient {
    /// Creates a client, with no previous backup, for a keyspace of `shards` shards. The client
    /// pauses for at most `pause_ns` between two backups.
    pub fn new(shards: u16, pause_ns: u64, rng: SmallRng) -> Self {
        Self {
            counts: BackupCounts::default(),
            rng,
            shards,
            max_pause_ns: pause_ns,
            zone: 0,
            is_slow: false,
            steps: VecDeque::new(),
            failures: 0,
            views_lost: 0,
            view: None,
            opened_ns: (0, 0),
            base_shards: BTreeMap::new(),
            view_shards: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    /// Formats the remaining requests, to explain why a backup has not completed.
    pub fn describe_pending(&self) -> String {
        format!("{:?}", self.steps)
    }

    /// Returns whether no backup is in progress.
    pub fn is_idle(&self) -> bool {
        self.steps.is_empty()
    }

    /// Starts a backup in one of `zones`.
    ///
    /// The client usually stays in the zone of the previous backup, because another zone has
    /// different Raft logs and must be read in full.
    pub fn begin(&mut self, zones: &[usize]) {
        if !zones.contains(&self.zone) || self.rng.chance(0.15) {
            self.zone = self.rng.pick(zones).copied().unwrap_or(0);
        }
        self.is_slow = self.rng.chance(SLOW_SHARE);
        (self.failures, self.views_lost) = (0, 0);
        self.steps = self.all_shards().map(BackupStep::Begin).collect();
        self.steps.push_back(BackupStep::Open);
    }

    fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards).map(ShardId)
    }

    /// Returns the next request, the zone to send it to, and a random number that selects a node of
    /// that zone.
    pub fn next_request(&mut self, now: u64) -> Option<(Request, usize, usize)> {
        let keyspace = KeyspaceId::DEFAULT;
        let request = match self.steps.front()? {
            BackupStep::Begin(shard) => {
                Request::Shard(ShardRequest::Backup(BackupRequest::Started {
                    keyspace,
                    shard: *shard,
                }))
            }
            BackupStep::Open => {
                self.opened_ns.0 = now;
                Request::Local(LocalRequest::ViewOpen { keyspace })
            }
            BackupStep::Read {
                shard,
                selection,
                from,
            } => self.read_request(*shard, *selection, from.clone())?,
            BackupStep::Close => Request::Local(LocalRequest::ViewClose {
                view: self.view.clone()?,
            }),
            BackupStep::End(shard) => {
                Request::Shard(ShardRequest::Backup(BackupRequest::Completed {
                    keyspace,
                    shard: *shard,
                    position: self.view_shards.get(shard)?.position,
                    cut_ms: self.opened_ns.1 / MS,
                }))
            }
        };
        Some((request, self.zone, self.rng.index(usize::from(u16::MAX))))
    }

    fn read_request(
        &self,
        shard: ShardId,
        selection: BackupSelection,
        from: Bytes,
    ) -> Option<Request> {
        let view = self.view.as_ref()?;
        let node = *view.pins.get(usize::from(shard.0))?;
        Some(Request::from(Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::View { id: view.id, node },
            query: Query::BackupDelta(BackupQuery {
                shard,
                since: self
                    .base_shards
                    .get(&shard)
                    .map(|contents| contents.position),
                from,
                selection,
            }),
            session: None,
        }))
    }

    /// Handles the result of the request in flight; `None` means a timeout. Returns the backup if
    /// this response completes it.
    pub fn on_result(
        &mut self,
        now: u64,
        result: Option<Result<Response, Error>>,
    ) -> Option<CompletedBackup> {
        match result {
            Some(Ok(response)) => {
                self.failures = 0;
                return self.on_response(now, response);
            }
            Some(Err(error)) if !should_retry(&error) => self.failures = ATTEMPTS_MAX,
            Some(Err(_)) | None => self.failures += 1,
        }
        if self.failures >= ATTEMPTS_MAX {
            self.failures = 0;
            self.abandon_step();
        }
        None
    }

    /// Gives up on the next request after it has failed permanently or too often.
    fn abandon_step(&mut self) {
        match self.steps.pop_front() {
            Some(BackupStep::Read { .. }) => {
                self.counts.views_lost += 1;
                self.views_lost += 1;
                self.steps.clear();
                if self.views_lost < VIEWS_MAX {
                    self.steps.push_back(BackupStep::Open);
                }
            }
            Some(BackupStep::Begin(_) | BackupStep::Open) => self.steps.clear(),
            // The backup is already complete. At worst, the next one is larger.
            Some(BackupStep::Close | BackupStep::End(_)) | None => {}
        }
    }

    fn on_response(&mut self, now: u64, response: Response) -> Option<CompletedBackup> {
        match (self.steps.pop_front()?, response) {
            (BackupStep::Begin(_) | BackupStep::End(_), Response::Backup(_))
            | (BackupStep::Close, Response::ViewClosed) => None,
            (BackupStep::Open, Response::ViewOpened(view)) => {
                self.opened_ns.1 = now;
                self.shards = view.pins.len().saturating_as::<u16>();
                self.view = Some(view);
                self.view_shards.clear();
                self.changes.clear();
                self.steps = self
                    .all_shards()
                    .flat_map(|shard_id| self.read_steps(shard_id))
                    .collect();
                None
            }
            (
                BackupStep::Read {
                    shard, selection, ..
                },
                Response::Read(ReadResult::BackupDelta(page)),
            ) => self.on_page(shard, selection, *page),
            // A client that receives unexpected responses never completes a backup, so the liveness
            // check fails.
            (_, _) => {
                self.steps.clear();
                None
            }
        }
    }

    /// Returns the requests that read `shard`. A backup that was chosen to be slow first sends a
    /// keep-alive read to every shard, so that its snapshot stays open.
    fn read_steps(&self, shard: ShardId) -> Vec<BackupStep> {
        let read = |shard, selection| BackupStep::Read {
            shard,
            selection,
            from: Bytes::new(),
        };
        let keep_alive = self.all_shards().filter(|_| self.is_slow);
        let mut steps: Vec<BackupStep> = keep_alive
            .map(|other| read(other, BackupSelection::KeepAlive))
            .collect();
        steps.extend(
            [BackupSelection::RemovedKeys, BackupSelection::Entries]
                .map(|selection| read(shard, selection)),
        );
        steps
    }

    fn on_page(
        &mut self,
        shard: ShardId,
        selection: BackupSelection,
        page: BackupPage,
    ) -> Option<CompletedBackup> {
        self.changes.extend(page.keys);
        if let Some(from) = page.next {
            self.steps.push_front(BackupStep::Read {
                shard,
                selection,
                from,
            });
            return None;
        }
        if selection != BackupSelection::Entries {
            return None;
        }
        let base = self.base_shards.get(&shard).filter(|_| !page.full);
        let counter = if page.full {
            &mut self.counts.full_reads
        } else {
            &mut self.counts.incremental_reads
        };
        *counter += 1;
        let changes = std::mem::take(&mut self.changes);
        let contents = Arc::new(ShardBackup::from_changes(
            base.map(Arc::as_ref),
            page.position,
            changes,
        ));
        self.base_shards.insert(shard, Arc::clone(&contents));
        self.view_shards.insert(shard, contents);
        self.try_complete()
    }

    fn try_complete(&mut self) -> Option<CompletedBackup> {
        let view = self.view.as_ref()?;
        if self.view_shards.len() < usize::from(self.shards) {
            return None;
        }
        let backup = CompletedBackup {
            keyspace: view.keyspace,
            view: view.id,
            zone: self.zone,
            opened_ns: self.opened_ns,
            shards: self.view_shards.clone(),
        };
        self.counts.completed += 1;
        self.steps.push_back(BackupStep::Close);
        self.steps.extend(self.all_shards().map(BackupStep::End));
        Some(backup)
    }

    /// Returns a random delay before the next request. The long delays are skipped if `is_awaited`,
    /// that is, if the run is waiting for the backup to complete. The keep-alive requests for those
    /// delays are then skipped too, because their number is the square of the shard count.
    pub fn next_delay_ns(&mut self, is_awaited: bool) -> u64 {
        let next = self.steps.front();
        let begins_shard = next.is_some_and(|step| step.reads(BackupSelection::RemovedKeys));
        if self.is_slow && begins_shard && is_awaited {
            self.is_slow = false;
            self.steps
                .retain(|step| !step.reads(BackupSelection::KeepAlive));
        }
        let (min_ns, max_ns) = match self.steps.front() {
            None if !is_awaited => (SEC, self.max_pause_ns),
            Some(_) if self.is_slow && begins_shard => (2 * SEC, 15 * SEC),
            Some(_) if self.failures == 0 => (MS, 40 * MS),
            Some(_) | None => (50 * MS, 250 * MS),
        };
        self.rng.between(min_ns, max_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::RngStreams;
    use meridian_causal::Incarnation;
    use meridian_core::api::backup::{LogPosition, RestoreProgress};
    use meridian_core::ids::NodeId;

    /// Returns a fake cluster's response to `request`, for a snapshot at log index `index` in which
    /// no key has changed.
    fn respond(request: &Request, index: u64) -> Response {
        if let Request::Local(LocalRequest::ViewOpen { keyspace }) = request {
            return Response::ViewOpened(ViewHandle {
                id: index,
                keyspace: *keyspace,
                pins: vec![NodeId(1); 2],
            });
        }
        let Request::Shard(ShardRequest::Read(Read {
            query: Query::BackupDelta(query),
            ..
        })) = request
        else {
            return Response::Backup(RestoreProgress::default());
        };
        let log = Incarnation::from_raw(5);
        Response::Read(ReadResult::BackupDelta(Box::new(BackupPage {
            position: LogPosition { log, index },
            full: query.since.is_none(),
            keys: Vec::new(),
            digest: (0, 0),
            next: None,
        })))
    }

    /// Drives the client until a backup completes or, if `stop_early` is set, until the client is
    /// about to read the second shard.
    fn drive(client: &mut BackupClient, index: u64, stop_early: bool) -> Option<CompletedBackup> {
        loop {
            let (request, ..) = client.next_request(0)?;
            let is_second = matches!(client.steps.front(), Some(BackupStep::Read { shard, selection, .. })
                if *shard == ShardId(1) && *selection == BackupSelection::RemovedKeys);
            if stop_early && is_second {
                return None;
            }
            let backup = client.on_result(0, Some(Ok(respond(&request, index))));
            if backup.is_some() {
                return backup;
            }
        }
    }

    #[test]
    fn shard_from_a_lost_view_is_only_a_base_for_the_next_view() {
        let mut client = BackupClient::new(2, SEC, RngStreams::new(1).stream("test", 0));
        client.begin(&[0]);
        assert_eq!(drive(&mut client, 8, true), None);
        assert_eq!(client.on_result(0, Some(Err(Error::ViewLost))), None);
        let backup = drive(&mut client, 9, false).unwrap();
        let indexes = backup
            .shards
            .values()
            .map(|contents| contents.position.index);
        assert_eq!((backup.view, indexes.collect::<Vec<_>>()), (9, vec![9, 9]));
        let counts = client.counts;
        assert_eq!(
            (
                counts.full_reads,
                counts.incremental_reads,
                counts.views_lost
            ),
            (2, 1, 1)
        );
    }

    #[test]
    fn slow_backup_sends_one_more_round_of_keep_alives_once_it_is_awaited() {
        let keep_alives = |is_awaited| {
            let mut client = BackupClient::new(2, SEC, RngStreams::new(1).stream("test", 0));
            client.begin(&[0]);
            client.is_slow = true;
            let mut count = 0;
            while let Some((request, ..)) = client.next_request(0) {
                count += usize::from(client.steps[0].reads(BackupSelection::KeepAlive));
                client.on_result(0, Some(Ok(respond(&request, 1))));
                client.next_delay_ns(is_awaited);
            }
            assert_eq!(client.counts.completed, 1);
            count
        };
        assert_eq!((keep_alives(false), keep_alives(true)), (4, 2));
    }

    #[test]
    fn backup_is_abandoned_when_all_its_views_are_lost() {
        let mut client = BackupClient::new(2, SEC, RngStreams::new(1).stream("test", 0));
        client.begin(&[0]);
        for lost in 1..=VIEWS_MAX {
            assert!(!client.is_idle());
            assert_eq!(drive(&mut client, u64::from(lost), true), None);
            assert_eq!(client.on_result(0, Some(Err(Error::ViewLost))), None);
        }
        assert!(client.is_idle());
    }
}
