//! What a page leaves in the store: versions, and which keys its generation has changed.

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
    /// What a turn writes, if anything, and the state that follows from it.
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

    /// Lays a page over what there is. Writing it twice is the same as once.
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
        // Nothing is written before all of it is known to be right: of what is not, nobody would know to take it back.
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

    /// What this node has in the ranges that a page says to be the same. `None`: it is not what was told any more.
    fn same(&self, page: &MirrorPage, work: &Workspace<'_>) -> Result<Option<Records>, Error> {
        let mut all = Records::new();
        for (from, to) in &page.same {
            let told = self.known.iter().find(|(end, _)| end == to);
            let Some(((_, hash), base)) = told.zip(self.base.as_ref()) else {
                return Ok(None);
            };
            match base.same(work, (from, to), *hash) {
                Ok(Some(records)) => all.extend(records),
                // The next request omits the hash of a damaged range, so its records are sent in full.
                Ok(None) | Err(Error::Corruption { .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(all))
    }

    /// A full page says of keys that it does not hold that they are not there.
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
