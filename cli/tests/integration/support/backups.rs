//! The backup and restore RPCs of the mock node.
//!
//! To support incremental backups, the mock logs every change of a key. The log position that it
//! reports to a backup is the number of changes so far.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::admin::v1::backups_server::Backups;
use meridian_client::proto::kv::v1 as kv;
use meridian_client::proto::routing::{HASH_TAGS_SUFFIX, hash_tag, shard_of};
use tokio::sync::Notify;
use tonic::{Request, Response, Status};

use super::{MockNode, MockNodeState, UnaryResult, error_status};

pub(crate) const SHARDS: u32 = 2;

/// The mock node's state and injected faults for backups and restores.
#[derive(Default)]
pub(crate) struct BackupState {
    /// The number of times that the cluster was replaced. It determines the cluster id and log id.
    pub(crate) cluster: u64,
    /// The node's zone, if it is not `a`.
    pub(crate) zone: Option<&'static str>,
    /// Whether the node rejects the requests with which a client connects.
    pub(crate) is_down: bool,
    /// The keys that were written or deleted, in order.
    pub(crate) changes: Vec<Vec<u8>>,
    /// The number of upcoming backup reads that fail with `VIEW_LOST`, as if the node had lost the
    /// snapshot being backed up. Reads of shard 0 are not affected.
    pub(crate) reads_to_fail: usize,
    /// The number of upcoming `RestoreWrite` and `RestoreLoad` requests whose data the mock
    /// discards, as if it were lost in transit.
    pub(crate) writes_to_drop: usize,
    /// The error with which `RestoreLoad` fails, if the cluster does not support it.
    pub(crate) load_error: Option<fn() -> Status>,
    /// The number of upcoming flushes at which the shard loses its sorted stream, as with its disk.
    pub(crate) flushes_to_lose: usize,
    /// Whether shard 0 is lost as soon as it is finished.
    pub(crate) loses_finished_shard: bool,
    /// The number of versions that `RestoreLoad` has made readable.
    pub(crate) versions_loaded: usize,
    /// Notified by each `RestoreLoad`.
    pub(crate) load_called: Arc<Notify>,
    /// The number of keys that the mock has sent in response to backup reads.
    pub(crate) entries_sent: usize,
    /// A keyspace that appears in the topology, but is deleted before it can be read.
    pub(crate) deleted_keyspace: Option<&'static str>,
    pending: BTreeMap<u64, PendingRestore>,
    /// The contents of the restored keyspaces, by name.
    pub(crate) restored: BTreeMap<String, VersionsByKey>,
    pub(crate) aborted: usize,
}

impl BackupState {
    pub(crate) fn unfinished(&self) -> Vec<admin::UnfinishedKeyspace> {
        let pending = self.pending.iter();
        pending
            .map(|(id, restore)| admin::UnfinishedKeyspace {
                id: *id,
                name: restore.name.clone(),
            })
            .collect()
    }

    /// Returns the op id floor of the shard after `write`.
    fn raise_op_floor(&mut self, write: &admin::RestoreWriteRequest) -> u64 {
        let is_kept = !(self.loses_finished_shard && write.shard == 0);
        let Some(pending) = self.pending.get_mut(&write.keyspace).filter(|_| is_kept) else {
            return write.op_floor_ms;
        };
        let floor = pending.op_floors.entry(write.shard).or_default();
        *floor = write.op_floor_ms.max(*floor);
        *floor
    }
}

type VersionsByKey = BTreeMap<Vec<u8>, Vec<admin::BackupVersion>>;

#[derive(Default)]
struct PendingRestore {
    name: String,
    shards: u32,
    versions: VersionsByKey,
    sorted: BTreeMap<u32, SortedStream>,
    op_floors: BTreeMap<u32, u64>,
    /// The sequence number of the last version that the restore has received, for each shard and
    /// each zone in which versions were originally written.
    received: BTreeMap<(u32, String), u64>,
}

/// The versions that one shard has received through `RestoreLoad`. They become readable only on a flush.
#[derive(Default)]
struct SortedStream {
    versions: Vec<admin::RestoreVersion>,
    loaded: usize,
}

fn to_backup_version(sibling: &kv::Sibling) -> admin::BackupVersion {
    admin::BackupVersion {
        value: sibling.value.clone(),
        zone: sibling.zone.clone(),
        written_at_ms: sibling.written_at_ms,
        expires_at_ms: sibling.expires_at_ms,
        ..admin::BackupVersion::default()
    }
}

impl MockNodeState {
    pub(super) fn zone(&self) -> String {
        self.backups.zone.unwrap_or("a").to_owned()
    }

    pub(super) fn check_running(&self) -> Result<(), Status> {
        if self.backups.is_down {
            return Err(Status::unavailable("the node is down"));
        }
        Ok(())
    }

    pub(super) fn keyspaces(&self) -> Vec<admin::Keyspace> {
        let names = self.backups.restored.keys().map(String::as_str);
        let keyspace = |name: &str| admin::Keyspace {
            name: name.to_owned(),
            mode: "async".to_owned(),
            shards: SHARDS,
            policy: Some(admin::Policy {
                mode: "async".to_owned(),
                zones: vec![self.zone()],
                ..admin::Policy::default()
            }),
            ..admin::Keyspace::default()
        };
        std::iter::once("default")
            .chain(self.backups.deleted_keyspace)
            .chain(names)
            .map(keyspace)
            .collect()
    }

    fn changed_page(
        &mut self,
        params: &admin::ChangedRequest,
    ) -> Result<admin::ChangedResponse, Status> {
        if self.backups.deleted_keyspace == Some(&params.keyspace) {
            return Err(error_status(tonic::Code::NotFound, "KEYSPACE_NOT_FOUND"));
        }
        let index = u64::try_from(self.backups.changes.len()).unwrap();
        let log = 7 + self.backups.cluster;
        let since = params.since.filter(|since| since.log == log);
        let mut page = admin::ChangedResponse {
            place: Some(admin::LogPlace { log, index }),
            full: since.is_none(),
            ..admin::ChangedResponse::default()
        };
        if params.want() != admin::Want::Entries {
            return Ok(page);
        }
        if params.shard > 0 && self.backups.reads_to_fail > 0 {
            self.backups.reads_to_fail -= 1;
            return Err(error_status(tonic::Code::FailedPrecondition, "VIEW_LOST"));
        }
        let keys: BTreeSet<Vec<u8>> = match since {
            None => self.keys.keys().cloned().collect(),
            Some(position) => {
                let since = usize::try_from(position.index).unwrap();
                self.backups.changes.iter().skip(since).cloned().collect()
            }
        };
        let shard_keys = keys
            .into_iter()
            .filter(|key| shard_of(key, SHARDS) == params.shard);
        page.entries = shard_keys
            .map(|key| admin::BackupEntry {
                continues: false,
                versions: self
                    .keys
                    .get(&key)
                    .into_iter()
                    .flatten()
                    .map(to_backup_version)
                    .collect(),
                key: key.into(),
                leased: 0,
            })
            .collect();
        self.backups.entries_sent += page.entries.len();
        Ok(page)
    }

    fn apply_restore_write(&mut self, write: admin::RestoreWriteRequest) -> Result<u64, Status> {
        let pending = self.backups.pending.get_mut(&write.keyspace);
        let pending =
            pending.ok_or_else(|| error_status(tonic::Code::NotFound, "KEYSPACE_NOT_FOUND"))?;
        let received = pending
            .received
            .entry((write.shard, write.zone.clone()))
            .or_default();
        let before = *received;
        if self.backups.writes_to_drop > 0 && !write.versions.is_empty() {
            self.backups.writes_to_drop -= 1;
            return Ok(before);
        }
        for (number, sent) in (write.first..).zip(write.versions) {
            if number == *received + 1 {
                let (key, mut version) = (sent.key.to_vec(), sent.version.unwrap());
                version.zone.clone_from(&write.zone);
                pending.versions.entry(key).or_default().push(version);
                *received += 1;
            }
        }
        Ok(before)
    }

    fn apply_restore_load(
        &mut self,
        load: admin::RestoreLoadRequest,
    ) -> Result<admin::RestoreLoadResponse, Status> {
        let backups = &mut self.backups;
        backups.load_called.notify_one();
        if let Some(error) = backups.load_error {
            return Err(error());
        }
        let pending = backups.pending.get_mut(&load.keyspace);
        let pending =
            pending.ok_or_else(|| error_status(tonic::Code::NotFound, "KEYSPACE_NOT_FOUND"))?;
        let stream = pending.sorted.entry(load.shard).or_default();
        let before = admin::RestoreLoadResponse {
            received: stream.versions.len() as u64,
            loaded: stream.loaded as u64,
        };

        let has_hash_tags = pending.name.ends_with(HASH_TAGS_SUFFIX);
        for admin::RestoreVersion { key, .. } in &load.versions {
            let hashed = if has_hash_tags { hash_tag(key) } else { key };
            assert_eq!(shard_of(hashed, pending.shards), load.shard);
        }
        if backups.writes_to_drop > 0 && !load.versions.is_empty() {
            backups.writes_to_drop -= 1;
        } else if load.first == before.received + 1 {
            stream.versions.extend(load.versions);
            assert!(stream.versions.is_sorted_by(|one, next| one.key < next.key));
        }

        if load.flush && backups.flushes_to_lose > 0 && !stream.versions.is_empty() {
            backups.flushes_to_lose -= 1;
            *stream = SortedStream::default();
        } else if load.flush {
            for sent in stream.versions.iter().skip(stream.loaded) {
                let versions = pending.versions.entry(sent.key.to_vec()).or_default();
                versions.extend(sent.version.clone());
                backups.versions_loaded += 1;
            }
            stream.loaded = stream.versions.len();
        }
        Ok(before)
    }

    fn end_restore(&mut self, end: &admin::RestoreEndRequest) {
        let Some(pending) = self.backups.pending.remove(&end.keyspace) else {
            return;
        };
        if end.give_up {
            self.backups.aborted += 1;
        } else {
            self.backups.restored.insert(pending.name, pending.versions);
        }
    }
}

#[tonic::async_trait]
impl Backups for MockNode {
    async fn changed(
        &self,
        request: Request<admin::ChangedRequest>,
    ) -> UnaryResult<admin::ChangedResponse> {
        let mut state = self.state.lock().unwrap();
        state.changed_page(&request.into_inner()).map(Response::new)
    }

    async fn backup_begin(
        &self,
        _: Request<admin::BackupBeginRequest>,
    ) -> UnaryResult<admin::BackupBeginResponse> {
        Ok(Response::new(admin::BackupBeginResponse {}))
    }

    async fn backup_done(
        &self,
        _: Request<admin::BackupDoneRequest>,
    ) -> UnaryResult<admin::BackupDoneResponse> {
        Ok(Response::new(admin::BackupDoneResponse {}))
    }

    async fn restore_begin(
        &self,
        request: Request<admin::RestoreBeginRequest>,
    ) -> UnaryResult<admin::RestoreBeginResponse> {
        let params = request.into_inner();
        let mut state = self.state.lock().unwrap();
        let keyspace = u64::try_from(state.backups.pending.len()).unwrap() + 9;
        let shards = if params.shards == 0 {
            SHARDS
        } else {
            params.shards
        };
        let pending = PendingRestore {
            name: params.name,
            shards,
            ..PendingRestore::default()
        };
        state.backups.pending.insert(keyspace, pending);
        let policy = params.policy.unwrap_or_default();
        Ok(Response::new(admin::RestoreBeginResponse {
            keyspace,
            shards,
            policy: Some(policy),
            ..admin::RestoreBeginResponse::default()
        }))
    }

    async fn restore_write(
        &self,
        request: Request<admin::RestoreWriteRequest>,
    ) -> UnaryResult<admin::RestoreWriteResponse> {
        let write = request.into_inner();
        let mut state = self.state.lock().unwrap();
        let op_floor_ms = state.backups.raise_op_floor(&write);
        let received = state.apply_restore_write(write)?;
        Ok(Response::new(admin::RestoreWriteResponse {
            received,
            op_floor_ms,
        }))
    }

    async fn restore_load(
        &self,
        request: Request<admin::RestoreLoadRequest>,
    ) -> UnaryResult<admin::RestoreLoadResponse> {
        let mut state = self.state.lock().unwrap();
        state
            .apply_restore_load(request.into_inner())
            .map(Response::new)
    }

    async fn restore_end(
        &self,
        request: Request<admin::RestoreEndRequest>,
    ) -> UnaryResult<admin::RestoreEndResponse> {
        self.state
            .lock()
            .unwrap()
            .end_restore(&request.into_inner());
        Ok(Response::new(admin::RestoreEndResponse::default()))
    }
}
