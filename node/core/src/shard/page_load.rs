//! Writes the keys of a shard's staged pages to the store, ahead of the entry that installs them.
//!
//! Only *plain* keys are loaded: those with one live version, which the shard does not have yet. They need
//! no record but their own, and their entries in the expiry index and in secondary indexes. The entry joins any others.
//!
//! Invariant: a load that is repeated after a crash has the same result. It recognizes the records of its
//! first attempt by their log index.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{SiblingSet, Subkey, VersionVector};
use meridian_storage::{Loader, Read};

use super::Shard;
use super::indexes::entries_of;
use super::loaded_pages::LoadedPages;
use super::records::versions::IndexContribution;
use crate::api::index_query::IndexSize;
use crate::api::packed_records::PackedRecords;
use crate::error::Error;
use crate::indexes::position::is_indexed;
use crate::marks::Mark;
use crate::store::keys::{
    ExpiryKey, IndexEntryKey, ShardPrefix, StagedPageKey, VersionKey, corruption_error, successor,
};
use crate::store::meta::ShardMeta;
use crate::store::record::{self, RecordHeader};

/// Returns whether the key `name` with this sibling set can be loaded into a shard that does not have it.
pub(crate) fn is_plain(name: &[u8], set: &SiblingSet) -> bool {
    matches!(set.siblings(), [only] if only.is_live()) && Subkey::parse(name).is_none()
}

/// Returns the writes that the source of the staged pages has seen, as far as they are known.
pub(super) fn seen_by_source(meta: &ShardMeta) -> VersionVector {
    let round = meta.anti_entropy.as_ref();
    let round = round.filter(|_| meta.staged.restored.is_empty());
    round
        .map(|round| round.snapshot.clone())
        .unwrap_or_default()
}

/// The load for one `InstallPages` entry.
pub(crate) struct PageLoad {
    prefix: ShardPrefix,
    /// The metadata before the entry.
    meta: ShardMeta,
    snapshot: VersionVector,
    header: RecordHeader,
    observe: bool,
    skips_repeated_keys: bool,
    omits_entries: bool,
    /// The store key of the last loaded key.
    last_key: Vec<u8>,
    record: Vec<u8>,
    loaded: LoadedPages,
}

impl PageLoad {
    /// Prepares the load for the next entry of `shard`, which has this `header`.
    pub(crate) fn new(shard: &Shard, header: RecordHeader, observe: bool) -> Self {
        let prefix = shard.group.into();
        Self {
            prefix,
            meta: shard.meta.clone(),
            snapshot: seen_by_source(&shard.meta),
            header,
            observe,
            skips_repeated_keys: shard.injected_bugs.load_skips_totals.is_on(),
            omits_entries: shard.injected_bugs.indexes.load_omits_entries.is_on(),
            last_key: VersionKey::encode(prefix, &[]),
            record: Vec::new(),
            loaded: LoadedPages {
                index_sizes: vec![IndexSize::default(); shard.meta.indexes.all.len()],
                ..LoadedPages::default()
            },
        }
    }

    /// Loads the pages. `view` must have the shard's state before the entry.
    pub(crate) fn run(
        mut self,
        view: &dyn Read,
        loader: &mut Loader,
    ) -> Result<LoadedPages, Error> {
        let first = self.meta.staged.first;
        for number in first..first + self.meta.staged.pages {
            let store_key = StagedPageKey::encode(self.prefix, number);
            let missing = || corruption_error(&store_key, "the page is missing");
            let record = view.get(&store_key)?.ok_or_else(missing)?;
            let page = StagedPageKey::decode_record(&store_key, &record)?;
            self.load_page(&page, view, loader)?;
        }

        loader.finish()?;
        Ok(self.loaded)
    }

    fn load_page(
        &mut self,
        page: &PackedRecords,
        view: &dyn Read,
        loader: &mut Loader,
    ) -> Result<(), Error> {
        // Every replica skips the same malformed keys.
        let Ok(records) = page.records().collect::<Result<Vec<_>, _>>() else {
            self.loaded.has_invalid_keys = true;
            return Ok(());
        };
        let existing = self.find_existing(&records, view)?;

        for (name, encoded) in records {
            let Ok(set) = SiblingSet::decode_shared(&page.0.slice_ref(encoded)) else {
                self.loaded.has_invalid_keys = true;
                continue;
            };
            let is_new = |dot| !self.meta.received.covers(dot);
            if is_plain(name, &set)
                && set.siblings().iter().all(|only| is_new(only.dot))
                && name > VersionKey::user_key(&self.last_key)?
                && !existing.contains(name)
            {
                self.load_key(name, &set, encoded, loader)?;
            } else {
                self.loaded.others.push((Bytes::copy_from_slice(name), set));
            }
        }
        Ok(())
    }

    /// Returns those of the ascending keys in `records` that the shard has.
    fn find_existing<'p>(
        &self,
        records: &[(&'p [u8], &[u8])],
        view: &dyn Read,
    ) -> Result<BTreeSet<&'p [u8]>, Error> {
        let names = records.iter().map(|(name, _)| *name);
        let Some((first, last)) = names.clone().min().zip(names.clone().max()) else {
            return Ok(BTreeSet::new());
        };
        let (from, to) = VersionKey::range(self.prefix, first, Some(&successor(last)));

        let (mut names, mut existing) = (names.peekable(), BTreeSet::new());
        view.scan_without_values(&from, &to, &mut |store_key, record, _| {
            let stored = VersionKey::user_key(store_key).unwrap_or_default();
            while names.next_if(|name| *name < stored).is_some() {}

            let is_repeated = record::is_ahead_of(record, self.meta.applied);
            Mark::LoadRepeated.reach_if(is_repeated);
            if !is_repeated || self.skips_repeated_keys {
                existing.extend(names.next_if_eq(&stored));
            }
            ControlFlow::Continue(())
        })?;
        Ok(existing)
    }

    fn load_key(
        &mut self,
        name: &[u8],
        set: &SiblingSet,
        encoded: &[u8],
        loader: &mut Loader,
    ) -> Result<(), Error> {
        VersionKey::reencode(&mut self.last_key, name);
        VersionKey::begin_record(&mut self.record, self.header);
        if set.context().dots().is_empty() {
            self.record.extend_from_slice(encoded);
        } else {
            // A join folds individual dots into the context's vector.
            let mut joined = SiblingSet::new();
            joined.join_at(set, &self.meta.received, &self.snapshot);
            joined.encode(&mut self.record);
        }
        loader.put(&self.last_key, &self.record)?;

        let (indexed, loaded) = (IndexContribution::new(name, set, None), &mut self.loaded);
        loaded.keys += 1;
        if self.meta.live_bytes.includes(name) {
            loaded.live_bytes += indexed.bytes.live as u64;
        }
        if self.meta.visible_bytes.includes(name) {
            loaded.visible_bytes += indexed.bytes.visible as u64;
        }
        if self.observe {
            loaded.observed_keys.push(self.last_key.clone().into());
        }

        for at_ms in indexed.expiries {
            let store_key = ExpiryKey::encode(self.prefix, at_ms, name);
            let first = loaded.first_expiry.get_or_insert_with(|| store_key.clone());
            if store_key < *first {
                first.clone_from(&store_key);
            }
            loader.put_unsorted(store_key.into(), ExpiryKey::encode_record(self.header))?;
        }
        self.load_index_entries(name, set, loader)
    }

    fn load_index_entries(
        &mut self,
        name: &[u8],
        set: &SiblingSet,
        loader: &mut Loader,
    ) -> Result<(), Error> {
        for (state, size) in self
            .meta
            .indexes
            .all
            .iter()
            .zip(&mut self.loaded.index_sizes)
        {
            if !is_indexed(&state.index.definition, name)
                || !state.has_reached(name)
                || self.omits_entries
            {
                continue;
            }
            for store_key in entries_of(self.prefix, &state.index, name, set.siblings()) {
                size.add(IndexSize::of_entry(&store_key));
                loader.put_unsorted(store_key.into(), IndexEntryKey::encode_record(self.header))?;
            }
        }
        Ok(())
    }
}
