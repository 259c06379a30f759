//! Compares a prefix in a backup with the same prefix in a live keyspace.

use std::collections::BTreeMap;
use std::hash::RandomState;
use std::pin::pin;

use bytes::Bytes;
use futures::TryStreamExt as _;
use indicatif::ProgressBar;
use meridian_client::{Client, ScanQuery};

use super::key_content::{KeyContent, read_options};
use crate::backup::BackedUpPrefix;
use crate::exit::Failure;
use crate::transfer::live_records::PAGE_KEYS;

/// The most keys on either side. Their names are kept in memory, which takes about a gigabyte.
const KEYS_MAX: usize = 10_000_000;

/// The state of a key of the backup in the live keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The key is absent. Has the hash of its content in the backup.
    Missing(u64),
    Changed,
    Unchanged,
    /// The key was attached to a lease, so the backup does not know its value.
    Unknown,
}

/// The writes that a restore needs.
#[derive(Default)]
pub(super) struct Differences {
    pub(super) backed_up: BTreeMap<Bytes, KeyState>,
    /// The live keys that the backup does not have.
    pub(super) surplus: Vec<Bytes>,
}

/// The numbers of keys by what happens to them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyCounts {
    pub(super) created: usize,
    pub(super) changed: usize,
    pub(super) deleted: usize,
    pub(super) unchanged: usize,
}

impl Differences {
    pub(super) async fn find(
        source: &BackedUpPrefix,
        client: &Client,
        bar: &ProgressBar,
    ) -> Result<Self, Failure> {
        let (mut found, hasher) = (Self::default(), RandomState::new());

        let mut keys = pin!(source.read());
        while let Some(key) = keys.try_next().await? {
            let state = match (key.versions.is_empty(), key.was_leased) {
                (false, _) => KeyState::Missing(KeyContent::from_backup(&key)?.hash(&hasher)),
                (true, true) => KeyState::Unknown,
                (true, false) => continue,
            };
            // A slice would keep its block of the backup in memory.
            found
                .backed_up
                .insert(Bytes::copy_from_slice(&key.key), state);
            check_count(found.backed_up.len())?;
            bar.inc(1);
        }

        let query = ScanQuery {
            prefix: source.keys.prefix.clone(),
            page_size: PAGE_KEYS,
            read: read_options(),
            ..ScanQuery::default()
        };
        let mut scan = client.scan(query).with_large_maps(true);
        while let Some(page) = scan.next_entries().await? {
            for entry in page.iter().filter(|entry| source.keys.selects(&entry.key)) {
                match found.backed_up.get_mut(&entry.key) {
                    Some(KeyState::Unknown) => {}
                    Some(state) => {
                        let hash = KeyContent::from_entry(client, entry).await?.hash(&hasher);
                        let is_equal = *state == KeyState::Missing(hash);
                        *state = if is_equal {
                            KeyState::Unchanged
                        } else {
                            KeyState::Changed
                        };
                    }
                    None => found.surplus.push(Bytes::copy_from_slice(&entry.key)),
                }
            }
            check_count(found.surplus.len())?;
            bar.tick();
        }
        Ok(found)
    }

    pub(super) fn counts(&self) -> KeyCounts {
        let mut counts = KeyCounts {
            deleted: self.surplus.len(),
            ..KeyCounts::default()
        };
        for state in self.backed_up.values() {
            match state {
                KeyState::Missing(_) => counts.created += 1,
                KeyState::Changed => counts.changed += 1,
                KeyState::Unchanged => counts.unchanged += 1,
                KeyState::Unknown => {}
            }
        }
        counts
    }
}

fn check_count(keys: usize) -> Result<(), Failure> {
    if keys > KEYS_MAX {
        return Err(Failure::usage(format!(
            "nothing was restored because the prefix has more than {KEYS_MAX} keys; restore longer prefixes one by one"
        )));
    }
    Ok(())
}
