//! Assigns the versions of one shard to their streams, and sends them to all zones in lockstep.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use meridian_client::VersionEncoder;
use meridian_client::proto::admin::v1::{BackupEntry, RestoreVersion};

use super::load_target::{LoadTarget, StreamId};
use super::split_maps;
use super::zone_sender::{SendError, ZoneSender};
use crate::exit::Failure;

pub(super) struct ShardSender<'a> {
    /// Each stream has an encoder of its own. Otherwise, a few versions that wait for their batch to
    /// fill would keep the memory of a fast stream allocated.
    encoders: BTreeMap<StreamId, VersionEncoder>,
    zones: Vec<ZoneSender<'a>>,
}

impl<'a> ShardSender<'a> {
    pub(super) fn new(target: &'a LoadTarget, shard: u32) -> Self {
        let zones = target.zones.iter();
        Self {
            encoders: BTreeMap::new(),
            zones: zones
                .map(|nodes| ZoneSender::new(target, nodes, shard))
                .collect(),
        }
    }

    pub(super) fn push(&mut self, mut entry: BackupEntry) {
        if is_plain(&entry) {
            let (key, version) = (entry.key, entry.versions.pop());
            self.push_version(&StreamId::Sorted, &RestoreVersion { key, version });
            return;
        }

        for version in &entry.versions {
            for part in split_maps::restore_versions(&entry.key, version) {
                let zone = part.version.as_ref().map(|version| version.zone.clone());
                self.push_version(&StreamId::Merged(zone.unwrap_or_default()), &part);
            }
        }
    }

    fn push_version(&mut self, stream: &StreamId, version: &RestoreVersion) {
        let encoded = self
            .encoders
            .entry(stream.clone())
            .or_default()
            .encode(version);
        for zone in &mut self.zones {
            zone.push(stream, encoded.clone());
        }
    }

    pub(super) fn has_full_batch(&self) -> bool {
        self.zones.iter().any(ZoneSender::has_full_batch)
    }

    /// Sends the full batches, and waits for the zones that have fallen behind.
    pub(super) async fn send(&mut self) -> Result<(), SendError> {
        try_join_all(self.zones.iter_mut().map(ZoneSender::send)).await?;
        Ok(())
    }

    /// Sends the remaining versions, and waits until they are readable in every zone.
    pub(super) async fn finish(self) -> Result<(), SendError> {
        try_join_all(self.zones.into_iter().map(ZoneSender::finish)).await?;
        Ok(())
    }

    /// Checks that every zone still has the shard, which has been finished earlier.
    pub(super) async fn confirm(self) -> Result<(), Failure> {
        try_join_all(self.zones.into_iter().map(ZoneSender::confirm)).await?;
        Ok(())
    }
}

/// Returns whether the key is restored as one live version that is neither a collection nor a part of one.
fn is_plain(entry: &BackupEntry) -> bool {
    let [version] = entry.versions.as_slice() else {
        return false;
    };
    let is_collection = version.large_map || version.collection || !version.fields.is_empty();
    !entry.continues && !version.deleted && !is_collection
}

#[cfg(test)]
mod tests {
    use meridian_client::proto::admin::v1::{BackupField, BackupVersion};

    use super::*;

    fn is_plain_after(change: fn(&mut BackupEntry)) -> bool {
        let mut entry = BackupEntry {
            versions: vec![BackupVersion::default()],
            ..BackupEntry::default()
        };
        change(&mut entry);
        is_plain(&entry)
    }

    #[test]
    fn only_a_single_live_value_is_plain() {
        assert!(is_plain_after(|_| {}));
        assert!(is_plain_after(|entry| entry.versions[0].expires_at_ms = 1));

        assert!(!is_plain_after(|entry| entry.versions.clear()));
        assert!(!is_plain_after(|entry| entry
            .versions
            .push(BackupVersion::default())));
        assert!(!is_plain_after(|entry| entry.continues = true));
        assert!(!is_plain_after(|entry| entry.versions[0].deleted = true));
        assert!(!is_plain_after(|entry| entry.versions[0].large_map = true));
        assert!(!is_plain_after(|entry| entry.versions[0].collection = true));
        assert!(!is_plain_after(|entry| entry.versions[0]
            .fields
            .push(BackupField::default())));
    }
}
