//! The keyspaces whose deleted records may still be in this node's files, saved in the data directory.
//!
//! Invariant: a keyspace that this node has stored is listed until a purge has succeeded after its removal. Without
//! the file, every keyspace that the node does not store is assumed to need a purge.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use meridian_causal::ZoneId;
use meridian_core::catalog::Catalog;
use meridian_core::erasure::is_stored_in;
use meridian_core::ids::KeyspaceId;
use meridian_storage::write_atomically;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

const FILE_NAME: &str = "purge.json";

/// The keyspaces that need a purge, each with the catalog revision at which that was noticed.
pub(super) type DuePurges = BTreeMap<KeyspaceId, u64>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Entries {
    /// The first id that is not accounted for, or `None` if the node's past is unknown.
    next_id: Option<u32>,
    stored: BTreeSet<KeyspaceId>,
    due: DuePurges,
}

impl Entries {
    fn update(&mut self, catalog: &Catalog, zone: ZoneId) {
        let retained = catalog.copies.retained.keys().map(|(id, _)| id);
        let known = catalog.keyspaces.keys().chain(retained).copied();
        let stored: BTreeSet<_> = known
            .filter(|id| is_stored_in(catalog, *id, zone))
            .collect();

        // A keyspace may have been created and deleted since the last update.
        let first_id = self.next_id.unwrap_or(KeyspaceId::DEFAULT.0);
        let new = (first_id..catalog.next_keyspace.0).map(KeyspaceId);
        let missed = new.filter(|id| self.next_id.is_none() || !catalog.keyspaces.contains_key(id));
        let candidates = self.stored.iter().copied().chain(missed);
        self.due.extend(candidates.map(|id| (id, catalog.revision)));

        self.due.retain(|id, _| !stored.contains(id));
        self.stored = stored;
        self.next_id = Some(first_id.max(catalog.next_keyspace.0));
    }
}

#[derive(Debug)]
pub(super) struct PurgeLedger {
    path: PathBuf,
    /// The current entries, and those in the file.
    entries: Mutex<(Entries, Entries)>,
}

impl PurgeLedger {
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE_NAME);
        let stored = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let entries: Entries = stored.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {}; all deleted keyspaces are purged again", path.display());
            }
            Entries::default()
        });

        Self {
            path,
            entries: Mutex::new((entries.clone(), entries)),
        }
    }

    /// Records which keyspaces the nodes of `zone` store, and returns those that need a purge.
    pub(super) async fn update(&self, catalog: &Catalog, zone: ZoneId) -> DuePurges {
        self.change(|entries| entries.update(catalog, zone)).await
    }

    /// Records a successful purge. A keyspace that was stored again meanwhile needs another one.
    pub(super) async fn remove(&self, purged: &DuePurges) {
        let is_still_due = |id: &KeyspaceId, revision: &mut u64| purged.get(id) != Some(&*revision);
        self.change(|entries| entries.due.retain(is_still_due))
            .await;
    }

    /// The next change repeats a failed save. An older file only causes more purges.
    async fn change(&self, change: impl FnOnce(&mut Entries)) -> DuePurges {
        let (entries, saved) = &mut *self.entries.lock().await;
        change(entries);

        if entries != saved {
            let (path, copy) = (self.path.clone(), entries.clone());
            let write = move || write_atomically(&path, &serde_json::to_vec(&copy)?);
            match tokio::task::spawn_blocking(write)
                .await
                .map_err(io::Error::other)
                .flatten()
            {
                Ok(()) => saved.clone_from(entries),
                Err(error) => tracing::warn!(%error, "cannot save {}", self.path.display()),
            }
        }
        entries.due.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZONE: ZoneId = ZoneId(1);

    fn catalog_after_deleting(count: u32) -> Catalog {
        Catalog {
            revision: u64::from(count),
            next_keyspace: KeyspaceId(KeyspaceId::DEFAULT.0 + count),
            ..Catalog::default()
        }
    }

    #[tokio::test]
    async fn keyspace_stays_due_across_restarts_until_it_is_purged() {
        let (dir, catalog) = (tempfile::tempdir().unwrap(), catalog_after_deleting(2));
        PurgeLedger::load(dir.path()).update(&catalog, ZONE).await;

        let ledger = PurgeLedger::load(dir.path());
        let mut due = ledger.update(&catalog, ZONE).await;
        let left = due.pop_last().unwrap();
        ledger.remove(&due).await;

        let due = PurgeLedger::load(dir.path()).update(&catalog, ZONE).await;
        assert_eq!(due, [left].into());
    }

    #[tokio::test]
    async fn damaged_file_makes_every_deleted_keyspace_due_again() {
        let (dir, catalog) = (tempfile::tempdir().unwrap(), catalog_after_deleting(3));
        let ledger = PurgeLedger::load(dir.path());
        ledger.remove(&ledger.update(&catalog, ZONE).await).await;
        std::fs::write(dir.path().join(FILE_NAME), "{").unwrap();

        let due = PurgeLedger::load(dir.path()).update(&catalog, ZONE).await;
        assert_eq!(due.len(), 3);
    }
}
