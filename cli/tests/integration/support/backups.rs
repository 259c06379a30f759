//! The backup and restore RPCs of the mock node.
//!
//! Every change of a key is logged, and a log position is the number of changes before it.

use std::collections::{BTreeMap, BTreeSet};

use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::admin::v1::backups_server::Backups;
use meridian_client::proto::kv::v1 as kv;
use meridian_client::proto::routing::shard_of;
use tonic::{Request, Response, Status};

use super::{Kept, Node, Unary, refused};

pub(crate) const SHARDS: u32 = 2;

/// The mock node's state and injected faults for backups and restores.
#[derive(Default)]
pub(crate) struct BackedUp {
    /// The keys that were written or deleted, in order.
    pub(crate) changes: Vec<Vec<u8>>,
    /// The number of upcoming requests for entries that fail with `VIEW_LOST`. Requests for shard 0
    /// are not affected.
    pub(crate) views_lost: usize,
    /// The number of upcoming restore batches to drop.
    pub(crate) writes_lost: usize,
    /// The number of entries that were returned to backups.
    pub(crate) told: usize,
    /// A keyspace that appears in the topology, but is deleted before it can be read.
    pub(crate) deleted: Option<&'static str>,
    /// Whether the node simulates an earlier release, which cannot enable last-writer-wins during a
    /// restore.
    pub(crate) is_old: bool,
    /// The keyspaces that were altered, each with the requested conflict policy.
    pub(crate) altered: Vec<(String, String)>,
    filling: BTreeMap<u64, Filling>,
    /// The contents of the restored keyspaces, by name.
    pub(crate) restored: BTreeMap<String, Versions>,
    pub(crate) given_up: usize,
}

type Versions = BTreeMap<Vec<u8>, Vec<admin::BackupVersion>>;

#[derive(Default)]
struct Filling {
    name: String,
    versions: Versions,
    /// The last sequence number received, by shard and origin zone.
    received: BTreeMap<(u32, String), u64>,
}

fn version(sibling: &kv::Sibling) -> admin::BackupVersion {
    admin::BackupVersion {
        value: sibling.value.clone(),
        zone: sibling.zone.clone(),
        written_at_ms: sibling.written_at_ms,
        expires_at_ms: sibling.expires_at_ms,
        ..admin::BackupVersion::default()
    }
}

impl Kept {
    pub(super) fn keyspaces(&self) -> Vec<admin::Keyspace> {
        let names = self.backups.restored.keys().map(String::as_str);
        let keyspace = |name: &str| admin::Keyspace {
            name: name.to_owned(),
            mode: "async".to_owned(),
            shards: SHARDS,
            policy: Some(admin::Policy {
                mode: "async".to_owned(),
                zones: vec!["a".to_owned()],
                ..admin::Policy::default()
            }),
            ..admin::Keyspace::default()
        };
        std::iter::once("default")
            .chain(self.backups.deleted)
            .chain(names)
            .map(keyspace)
            .collect()
    }

    fn changed(&mut self, asked: &admin::ChangedRequest) -> Result<admin::ChangedResponse, Status> {
        if self.backups.deleted == Some(&asked.keyspace) {
            return Err(refused(tonic::Code::NotFound, "KEYSPACE_NOT_FOUND"));
        }
        let index = u64::try_from(self.backups.changes.len()).unwrap();
        let mut page = admin::ChangedResponse {
            place: Some(admin::LogPlace { log: 7, index }),
            full: asked.since.is_none(),
            ..admin::ChangedResponse::default()
        };
        if asked.want() != admin::Want::Entries {
            return Ok(page);
        }
        if asked.shard > 0 && self.backups.views_lost > 0 {
            self.backups.views_lost -= 1;
            return Err(refused(tonic::Code::FailedPrecondition, "VIEW_LOST"));
        }
        let keys: BTreeSet<Vec<u8>> = match asked.since {
            None => self.keys.keys().cloned().collect(),
            Some(place) => {
                let since = usize::try_from(place.index).unwrap();
                self.backups.changes.iter().skip(since).cloned().collect()
            }
        };
        let own = keys
            .into_iter()
            .filter(|key| shard_of(key, SHARDS) == asked.shard);
        page.entries = own
            .map(|key| admin::BackupEntry {
                versions: self
                    .keys
                    .get(&key)
                    .into_iter()
                    .flatten()
                    .map(version)
                    .collect(),
                key: key.into(),
                leased: 0,
            })
            .collect();
        self.backups.told += page.entries.len();
        Ok(page)
    }

    fn restore(&mut self, write: admin::RestoreWriteRequest) -> Result<u64, Status> {
        let filling = self.backups.filling.get_mut(&write.keyspace);
        let filling =
            filling.ok_or_else(|| refused(tonic::Code::NotFound, "KEYSPACE_NOT_FOUND"))?;
        let received = filling
            .received
            .entry((write.shard, write.zone.clone()))
            .or_default();
        let before = *received;
        if self.backups.writes_lost > 0 && !write.versions.is_empty() {
            self.backups.writes_lost -= 1;
            return Ok(before);
        }
        for (number, sent) in (write.first..).zip(write.versions) {
            if number == *received + 1 {
                let (key, mut version) = (sent.key.to_vec(), sent.version.unwrap());
                version.zone.clone_from(&write.zone);
                filling.versions.entry(key).or_default().push(version);
                *received += 1;
            }
        }
        Ok(before)
    }

    fn end(&mut self, end: &admin::RestoreEndRequest) {
        let Some(filling) = self.backups.filling.remove(&end.keyspace) else {
            return;
        };
        if end.give_up {
            self.backups.given_up += 1;
        } else {
            self.backups.restored.insert(filling.name, filling.versions);
        }
    }
}

#[tonic::async_trait]
impl Backups for Node {
    async fn changed(
        &self,
        request: Request<admin::ChangedRequest>,
    ) -> Unary<admin::ChangedResponse> {
        let mut kept = self.kept.lock().unwrap();
        kept.changed(&request.into_inner()).map(Response::new)
    }

    async fn backup_begin(
        &self,
        _: Request<admin::BackupBeginRequest>,
    ) -> Unary<admin::BackupBeginResponse> {
        Ok(Response::new(admin::BackupBeginResponse {}))
    }

    async fn backup_done(
        &self,
        _: Request<admin::BackupDoneRequest>,
    ) -> Unary<admin::BackupDoneResponse> {
        Ok(Response::new(admin::BackupDoneResponse {}))
    }

    async fn restore_begin(
        &self,
        request: Request<admin::RestoreBeginRequest>,
    ) -> Unary<admin::RestoreBeginResponse> {
        let asked = request.into_inner();
        let mut kept = self.kept.lock().unwrap();
        let keyspace = u64::try_from(kept.backups.filling.len()).unwrap() + 9;
        let filling = Filling {
            name: asked.name,
            ..Filling::default()
        };
        kept.backups.filling.insert(keyspace, filling);
        let mut policy = asked.policy.unwrap_or_default();
        if kept.backups.is_old {
            "siblings".clone_into(&mut policy.conflicts);
        }
        Ok(Response::new(admin::RestoreBeginResponse {
            keyspace,
            shards: asked.shards,
            policy: Some(policy),
        }))
    }

    async fn restore_write(
        &self,
        request: Request<admin::RestoreWriteRequest>,
    ) -> Unary<admin::RestoreWriteResponse> {
        let write = request.into_inner();
        let op_floor_ms = write.op_floor_ms;
        let received = self.kept.lock().unwrap().restore(write)?;
        Ok(Response::new(admin::RestoreWriteResponse {
            received,
            op_floor_ms,
        }))
    }

    async fn restore_end(
        &self,
        request: Request<admin::RestoreEndRequest>,
    ) -> Unary<admin::RestoreEndResponse> {
        self.kept.lock().unwrap().end(&request.into_inner());
        Ok(Response::new(admin::RestoreEndResponse::default()))
    }
}
