//! Assembles a map from the separate records (subkeys) that store its fields, and applies the map's
//! expiry.
//!
//! A map's TTL is stored in one more record, its *expiry subkey*, whose versions expire. Among
//! concurrent versions the latest expiry time wins, and a version that never expires counts as the
//! latest. Once all versions have expired, they define a *cutoff*: every field that started before
//! it has expired too.
//!
//! Expired fields are hidden from reads but remain stored. Without this, a partitioned zone would
//! delete a map, such as a login session, whose TTL another zone is extending. A field that was
//! written after the cutoff, by a zone that had not received the expiry, belongs to a new map and
//! stays visible.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::{FieldVersion, Map, MapExtent};
use crate::version_grouping::{GroupedVersion, SiblingDedup};
use crate::{CausalContext, Content, Dot, Hlc, Sibling, SiblingSet, SubkeyKind, VersionVector};

impl SiblingSet {
    /// For the record that stores a map's TTL, returns the cutoff in Unix milliseconds: fields
    /// written before it have expired with the map. Returns 0 if the map has not expired.
    pub fn expiry_cutoff_ms(&self) -> u64 {
        if self.has_live() {
            return 0;
        }
        let expired = self
            .siblings()
            .iter()
            .filter(|sibling| sibling.is_expired());
        expired
            .filter_map(Sibling::field_cutoff_ms)
            .max()
            .unwrap_or(0)
    }

    /// For the record that stores the TTL of a map that has not yet expired, returns the future
    /// cutoff: fields written before that time will expire with the map.
    pub fn pending_cutoff_ms(&self) -> Option<u64> {
        let live = self.siblings().iter().filter(|sibling| sibling.is_live());
        let times: Option<Vec<u64>> = live.map(Sibling::field_cutoff_ms).collect();
        times?.into_iter().max()
    }

    /// For the record that stores a map's TTL, returns the time at which the map will expire, if it
    /// has a pending expiry.
    fn pending_expiry_ms(&self) -> Option<u64> {
        let live = self.siblings().iter().filter(|sibling| sibling.is_live());
        let times: Option<Vec<u64>> = live.map(|sibling| sibling.expires_at_ms).collect();
        times?.into_iter().max()
    }

    /// For the record that stores one map field, returns the newest live version, unless that
    /// version started before `cutoff_ms` and has therefore expired with the map.
    pub fn field_version(&self, cutoff_ms: u64) -> Option<GroupedVersion<'_>> {
        let live = self.versions_by(SiblingDedup::Content).into_iter();
        let lww_order = |version: &GroupedVersion<'_>| {
            version
                .newest()
                .map(|sibling| (sibling.written_at, sibling.dot))
        };
        let newest = live.filter(GroupedVersion::is_live).max_by_key(lww_order)?;
        (start_time_ms(&newest) >= cutoff_ms).then_some(newest)
    }

    /// Returns the map among the siblings, if there is one.
    pub fn map(&self) -> Option<&Map> {
        self.siblings()
            .iter()
            .find_map(|sibling| sibling.content.map())
    }

    /// Returns whether `context` covers every sibling with its TTL change and, if one of them is a map, every write to
    /// that map's fields and expiry.
    pub fn is_covered_by(&self, context: &CausalContext) -> bool {
        let covers_map = self
            .map()
            .is_none_or(|map| context.includes(&map.context()));
        covers_map
            && self
                .siblings()
                .iter()
                .flat_map(Sibling::dots)
                .all(|dot| context.covers(dot))
    }

    /// Returns the set with its causal context extended to cover every write to the fields and
    /// expiry of its map, if it has one.
    #[must_use]
    pub fn with_map_context(self) -> Self {
        let Some(mut context) = self.map().map(Map::context) else {
            return self;
        };
        context.join(self.context());
        Self::from_valid_parts(context, self.siblings().to_vec())
    }

    /// Returns the set with `map` added as a sibling. The key's tombstones had not seen the map's
    /// fields, so they are omitted rather than reported as a conflict.
    fn with_map(&self, map: Map, expires_at_ms: Option<u64>) -> Self {
        let newest = map.newest().map(|field| (field.dot, field.written_at));
        self.with_map_at(map, newest, expires_at_ms)
    }

    /// Like `with_map`, for a map whose sibling gets the dot and the timestamp in `newest`.
    fn with_map_at(
        &self,
        map: Map,
        newest: Option<(Dot, Hlc)>,
        expires_at_ms: Option<u64>,
    ) -> Self {
        let mut context = self.context().clone();
        context.join(&map.context());
        let is_kept =
            |sibling: &&Sibling| sibling.content.map().is_none() && self.has_live_non_map();
        let mut siblings: Vec<Sibling> = self.siblings().iter().filter(is_kept).cloned().collect();
        if let Some((dot, written_at)) = newest {
            siblings
                .retain(|sibling| sibling.dot != dot && (sibling.is_live() || self.has_counter()));
            context.insert(dot);
            siblings.push(Sibling {
                dot,
                content: Content::Map(Arc::new(map)),
                written_at,
                expires_at_ms,
                op_id: None,
                transaction: None,
                ttl_change: None,
            });
        }
        siblings.sort_unstable_by_key(|sibling| sibling.dot);
        Self::from_valid_parts(context, siblings)
    }

    /// Returns the description of the whole map, if the set has a partial one.
    pub fn map_extent(&self) -> Option<&MapExtent> {
        self.map()?.extent()
    }

    /// Returns whether the set has a map that is too large for the read that has produced the set.
    pub fn has_oversized_map(&self) -> bool {
        self.map_extent().is_some_and(|extent| extent.is_too_large)
    }

    /// Reduces a complete map to the fields that `is_selected` accepts. `next` becomes the name at which
    /// its next page starts.
    #[must_use]
    pub fn with_selected_fields(
        &self,
        is_selected: impl Fn(&Bytes) -> bool,
        next: Option<&Bytes>,
    ) -> Self {
        let mut siblings = self.siblings().to_vec();
        for sibling in &mut siblings {
            if let Content::Map(map) = &mut sibling.content {
                *map = map.select(&is_selected, next.cloned()).into();
            }
        }
        Self::from_valid_parts(self.context().clone(), siblings)
    }

    /// Returns the set with only its map.
    #[must_use]
    pub fn only_map(&self) -> Self {
        let maps = self
            .siblings()
            .iter()
            .filter(|sibling| sibling.content.map().is_some());
        Self::from_valid_parts(self.context().clone(), maps.cloned().collect())
    }

    /// Returns whether the set has a live sibling that is not a map.
    pub fn has_live_non_map(&self) -> bool {
        let mut live = self.siblings().iter().filter(|sibling| sibling.is_live());
        live.any(|sibling| sibling.content.map().is_none())
    }

    /// Merges two zones' read results for a key field by field, where at least one of them contains
    /// a map.
    ///
    /// If both zones have incremented a field, the result has the sum from the zone that
    /// incremented it last. The results do not show which of two TTLs is newer, so the caller must
    /// settle a difference with [`SiblingSet::with_map_expiry`].
    pub(crate) fn merge_maps(&mut self, other: &Self) {
        // The fields that a partial map omits are indistinguishable from deleted ones.
        if other.map_extent().is_some() {
            return self.clone_from(other);
        } else if self.map_extent().is_some() {
            return;
        }
        let sides = [(&*self, other), (other, &*self)];
        let mut versions: Vec<FieldVersion> = sides
            .iter()
            .flat_map(|(a, b)| a.surviving_fields(b))
            .collect();
        versions.sort_unstable();
        versions.dedup_by(|later, kept| {
            let is_same = later.dot == kept.dot || (later.is_counter && kept.is_counter);
            let is_same = is_same && later.name == kept.name;
            is_same.then(|| std::mem::swap(later, kept)).is_some()
        });
        let mut seen = VersionVector::new();
        let maps = [self.map(), other.map()].into_iter().flatten();
        maps.for_each(|map| seen.join(&map.seen));
        let expiry = [&*self, other]
            .map(Self::map_expires_at_ms)
            .into_iter()
            .max();
        let mut plain = self.without_map();
        plain.merge(&other.without_map());
        *self = plain.with_map_versions(versions, seen, expiry.flatten());
    }

    /// Returns the field versions of this set that survive a merge with `other`: those that `other`
    /// also has, or has not seen.
    fn surviving_fields(&self, other: &Self) -> Vec<FieldVersion> {
        let versions = |set: &Self| -> Vec<FieldVersion> {
            let versions = set.map().into_iter().flat_map(Map::versions);
            versions.cloned().collect()
        };
        let mut theirs: Vec<Dot> = versions(other).iter().map(|field| field.dot).collect();
        theirs.sort_unstable();
        let survives =
            |dot: Dot| theirs.binary_search(&dot).is_ok() || !other.context().covers(dot);
        let ours = versions(self).into_iter();
        ours.filter(|field| survives(field.dot)).collect()
    }

    /// Removes the fields of a complete map that another zone has superseded. That zone has returned `other`
    /// for the key, and has received the writes in `theirs_seen`.
    ///
    /// A map's context lacks the writes that were replaced, so a merge alone would restore their fields.
    #[must_use]
    pub fn without_superseded_fields(self, other: &Self, theirs_seen: &VersionVector) -> Self {
        let Some(map) = self.map().filter(|map| map.extent().is_none()) else {
            return self;
        };
        if other.map_extent().is_some() {
            return self;
        }

        let theirs = other.map().into_iter().flat_map(Map::versions);
        let theirs: BTreeSet<Dot> = theirs.map(|field| field.dot).collect();
        let survives =
            |field: &&FieldVersion| theirs.contains(&field.dot) || !theirs_seen.covers(field.dot);
        let versions = map.versions().filter(survives).cloned().collect();
        self.with_map_versions(versions, map.seen.clone(), self.map_expires_at_ms())
    }

    /// Returns the set with the TTL of its map taken from `expiry`, the record that stores that TTL.
    #[must_use]
    pub fn with_map_expiry(self, expiry: &Self) -> Self {
        let mut siblings = self.siblings().to_vec();
        let cutoff_ms = expiry.expiry_cutoff_ms();
        for sibling in siblings
            .iter_mut()
            .filter(|sibling| sibling.content.map().is_some())
        {
            sibling.expires_at_ms = expiry.pending_expiry_ms();
        }
        let set = Self::from_valid_parts(self.context().clone(), siblings);

        match set
            .map()
            .filter(|map| cutoff_ms > 0 && map.extent().is_none())
        {
            Some(map) => {
                let current = map
                    .versions()
                    .filter(|field| field.written_at.wall_ms() >= cutoff_ms);
                set.with_map_versions(current.cloned().collect(), map.seen.clone(), None)
            }
            None => set,
        }
    }

    /// Returns the set with its map replaced by one with these field versions, if there are any.
    fn with_map_versions(
        &self,
        versions: Vec<FieldVersion>,
        seen: VersionVector,
        expires_at_ms: Option<u64>,
    ) -> Self {
        let plain = self.without_map();
        match Map::from_versions(versions, seen) {
            Some(map) => plain.with_map(map, expires_at_ms),
            None => plain,
        }
    }

    /// Returns the expiry time of the set's map, if it has a map with a TTL.
    pub fn map_expires_at_ms(&self) -> Option<u64> {
        let mut siblings = self.siblings().iter();
        siblings
            .find(|sibling| sibling.content.map().is_some())?
            .expires_at_ms
    }

    fn without_map(&self) -> Self {
        let plain = self.siblings().iter();
        let plain = plain.filter(|sibling| sibling.content.map().is_none());
        Self::from_valid_parts(self.context().clone(), plain.cloned().collect())
    }
}

impl Sibling {
    /// For a version of a field, returns the time of its write or, for a counter, of its first increment.
    pub fn start_time_ms(&self) -> u64 {
        match (self.content.counter_state(), self.content.value()) {
            (Some(state), None) if state.lifetime.is_known() => state.lifetime.started_ms,
            _ => self.written_at.wall_ms(),
        }
    }

    /// For one version of the record that stores a map's TTL, returns the cutoff: fields written
    /// before that time expire with the map. The cutoff also covers every field that this write had
    /// seen, even one written by a clock that is far ahead.
    fn field_cutoff_ms(&self) -> Option<u64> {
        let seen_ms = self.written_at.wall_ms().saturating_add(1);
        Some(self.expires_at_ms?.max(seen_ms))
    }
}

/// Returns the time that decides whether a field version expires with its map: the time of the
/// write or, for a counter, of its first increment.
///
/// Without this rule for counters, a zone that has not received the expiry would keep the counter
/// alive by incrementing it, and a rate limit would never reset.
fn start_time_ms(version: &GroupedVersion<'_>) -> u64 {
    let live = version
        .siblings()
        .iter()
        .filter(|sibling| sibling.is_live());
    live.map(|sibling| sibling.start_time_ms())
        .max()
        .unwrap_or(0)
}

/// Builds a map from the separate subkeys that store its expiry and its fields. They must be added
/// in key order.
#[derive(Debug, Default)]
pub struct MapBuilder {
    versions: Vec<FieldVersion>,
    seen: VersionVector,
    cutoff_ms: u64,
    expires_at_ms: Option<u64>,
}

impl MapBuilder {
    /// Adds the map's next stored record, which holds either its expiry or one field.
    pub fn add_subkey(&mut self, kind: SubkeyKind<'_>, set: &SiblingSet) {
        for sibling in set.siblings() {
            self.seen
                .advance(sibling.dot.incarnation, sibling.dot.counter);
        }
        match kind {
            SubkeyKind::Expiry => {
                self.cutoff_ms = set.expiry_cutoff_ms();
                self.expires_at_ms = set.pending_expiry_ms();
            }
            SubkeyKind::Field(name) if set.field_version(self.cutoff_ms).is_some() => {
                let name = Bytes::copy_from_slice(name);
                let versions = set.versions_by(SiblingDedup::Content);
                let live = versions
                    .iter()
                    .filter_map(|version| to_field(&name, version));
                self.versions.extend(live);
            }
            SubkeyKind::Field(_) | SubkeyKind::Clear(_) => {}
        }
    }

    /// Extends the map's causal context to the writes in `seen`, whose records need not be added.
    pub fn add_context(&mut self, seen: &VersionVector) {
        self.seen.join(seen);
    }

    /// Returns the time before which fields have expired, according to the records added so far.
    pub const fn cutoff_ms(&self) -> u64 {
        self.cutoff_ms
    }

    /// Removes the fields that have been added.
    pub fn remove_fields(&mut self) {
        self.versions.clear();
    }

    /// Like [`MapBuilder::finish`], for a map of which only some fields were added. `newest` is its latest
    /// write. Under last-writer-wins, such a map wins over the siblings in `own`, because the
    /// timestamp of its newest remaining field is unknown.
    pub fn finish_partial(
        self,
        own: &SiblingSet,
        extent: MapExtent,
        (dot, written_at): (Dot, Hlc),
    ) -> SiblingSet {
        let after_own = own
            .last_written_at()
            .filter(|_| own.has_live())
            .map(|last| last.tick(0));
        let newest = (dot, written_at.max(after_own.unwrap_or(written_at)));
        own.with_map_at(
            Map::with_extent(self.versions, self.seen, Some(extent)),
            Some(newest),
            self.expires_at_ms,
        )
    }

    /// Returns the key as readers see it: the key's own sibling set `own`, plus the map if it has
    /// any visible fields.
    pub fn finish(self, own: SiblingSet) -> SiblingSet {
        match Map::from_versions(self.versions, self.seen) {
            Some(map) => own.with_map(map, self.expires_at_ms),
            None => own,
        }
    }
}

fn to_field(name: &Bytes, version: &GroupedVersion<'_>) -> Option<FieldVersion> {
    let newest = version.newest().filter(|_| version.is_live())?;
    Some(FieldVersion {
        name: name.clone(),
        written_at: newest.written_at,
        dot: newest.dot,
        value: version.value()?,
        is_counter: version.is_counter(),
    })
}
