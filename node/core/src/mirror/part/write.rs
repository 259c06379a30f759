//! Writes a received page to the store: the versions, and the list of keys that the generation
//! changed.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_storage::TolerantRead;

use super::super::packing::Records;
use super::super::reading::MirrorRead;
use super::{Arrived, Part};
use crate::api::mirror::MirrorPage;
use crate::error::Error;
use crate::shard::versions;
use crate::store::keys::{
    HeldGeneration, MirrorChangeKey, MirrorPart, MirrorVersionKey, PartialGeneration, Place,
    VersionKey,
};
use crate::store::record::Header;
use crate::store::workspace::Workspace;

impl Part {
    /// Adds this turn's writes for the shard to the batch: a page, a rollback or garbage
    /// collection. Returns the resulting state, or `None` if there is nothing to write.
    pub(in crate::mirror) fn next_state(
        &self,
        place: Place,
        page: Option<Arrived>,
        work: &mut Workspace<'_>,
    ) -> Result<Option<MirrorPart>, Error> {
        match page {
            Some(page) => self.write_page(place, page, work),
            None if self.is_stray() => self.take_back(place, work),
            None => self.sweep(place, work),
        }
    }

    /// Writes a page on top of the earlier generations. Writing the same page twice has the same
    /// effect as writing it once.
    fn write_page(
        &self,
        place: Place,
        Arrived { page, records }: Arrived,
        work: &mut Workspace<'_>,
    ) -> Result<Option<MirrorPart>, Error> {
        let Some(order) = self.open_order() else {
            return Ok(None);
        };
        let mut state = self.state.clone();
        let mut partial = state.partial.take().unwrap_or(PartialGeneration {
            generation: order.generation,
            view: order.cut.view,
            from: Bytes::new(),
            bytes: 0,
            keys: 0,
        });
        let ahead = page.next.as_ref().is_none_or(|next| *next > partial.from);
        if page.from != partial.from || !ahead {
            return Ok(None);
        }
        let generation = partial.generation;
        // Validate the entire page before writing any of it. Nothing would track a partly written
        // invalid page, so it would never be rolled back.
        let Some(same) = self.same(&page, work)? else {
            return Ok(None);
        };
        if page.full {
            self.lay_absent(place, &page, &records, generation, work)?;
        }
        for (key, record) in same {
            put_version(place, generation, &key, record, work);
        }
        partial.bytes += u64::try_from(page.shipped_bytes()).unwrap_or(u64::MAX);
        for (key, record) in records {
            put_version(place, generation, &key, record, work);
            partial.keys += 1;
        }
        if let Some(next) = page.next {
            partial.from = next;
            state.partial = Some(partial);
        } else {
            state.have.push(HeldGeneration {
                generation,
                view: partial.view,
                cut_ms: order.cut.time_ms,
                source: page.source,
                index: page.index,
                received: page.received,
                bytes: partial.bytes,
                keys: partial.keys,
            });
        }
        Ok(Some(state))
    }

    /// Reads the local records of the ranges that the page lists as equal. Returns `None` if a
    /// range no longer matches the hash that was sent.
    fn same(&self, page: &MirrorPage, work: &Workspace<'_>) -> Result<Option<Records>, Error> {
        let mut all = Records::new();
        for (from, to) in &page.same {
            let told = self.known.iter().find(|(end, _)| end == to);
            let Some(((_, hash), base)) = told.zip(self.base.as_ref()) else {
                return Ok(None);
            };
            match base.same(work, (from, to), *hash) {
                Ok(Some(records)) => all.extend(records),
                // The next request omits the hash of a corrupt range, so its records are sent in
                // full.
                Ok(None) | Err(Error::Corruption { .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(all))
    }

    /// Marks as absent every existing key in the range of a full page that the page does not
    /// contain.
    fn lay_absent(
        &self,
        place: Place,
        page: &MirrorPage,
        records: &Records,
        generation: u64,
        work: &mut Workspace<'_>,
    ) -> Result<(), Error> {
        let Some(base) = self.newest() else {
            return Ok(());
        };
        let there: BTreeSet<&[u8]> = records.iter().map(|(key, _)| key.as_ref()).collect();
        let mut gone: Vec<Vec<u8>> = Vec::new();
        let tolerant = TolerantRead(&*work);
        let shown = MirrorRead::new(&tolerant, base.generation);
        let range = (page.from.as_ref(), page.next.as_deref());
        versions::scan(&shown, place, range, &mut |stored, _| {
            let key = VersionKey::user_key(stored)?;
            if !there.contains(key) {
                gone.push(key.to_vec());
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let header = Header {
            index: page.index,
            ..Header::default()
        };
        let absent = VersionKey::encode_record(header, &SiblingSet::new());
        for key in gone {
            put_version(place, generation, &key, absent.clone(), work);
        }
        Ok(())
    }
}

fn put_version(place: Place, generation: u64, key: &[u8], record: Bytes, work: &mut Workspace<'_>) {
    work.put(MirrorVersionKey::encode(place, key, generation), record);
    work.put(
        MirrorChangeKey::encode(place, generation, key),
        MirrorChangeKey::encode_record(),
    );
}
