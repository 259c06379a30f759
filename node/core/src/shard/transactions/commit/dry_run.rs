//! Measures the net effect of writes by applying them to a buffer that is then discarded.
//!
//! The code that decides what a write replaces is thus the same for the quota as for the log.

use az::SaturatingAs;
use meridian_causal::{
    CollectionKind, SiblingDedup, SiblingSet, Subkey, SubkeyKind, TransactionTag,
};
use meridian_storage::Read;

use crate::api::growth::{Growth, PartGrowth};
use crate::api::transaction::{TransactionAction, TransactionPart};
use crate::api::write::WriteIntent;
use crate::error::Error;
use crate::shard::Shard;
use crate::shard::applier::Applier;
use crate::shard::records::live_bytes::RecordBytes;
use crate::store::keys::{RecordKind, SubkeySummary, VersionKey};
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;

/// The length of the longest text that counts as a number. It covers every integer and shortest float.
const NUMBER_BYTES_MAX: usize = 32;

impl Shard {
    /// Returns the effect that `part` would have at the agreed time `now_ms`. Locks are ignored.
    pub(crate) fn measure_part(
        &self,
        read: &dyn Read,
        part: &TransactionPart,
        now_ms: Option<u64>,
    ) -> Result<PartGrowth, Error> {
        let mut work = WriteWorkspace::new(read, false);
        let holds = self.dry_run(&mut work, now_ms, |applier| {
            applier.check_comparisons(part, false)
        })?;

        let [then, otherwise] =
            [&part.then, &part.otherwise].map(|branch| self.measure_branch(read, branch, now_ms));
        Ok(PartGrowth {
            branches: [then?, otherwise?],
            holds: holds == Ok(true),
        })
    }

    fn measure_branch(
        &self,
        read: &dyn Read,
        branch: &[TransactionAction],
        now_ms: Option<u64>,
    ) -> Result<Option<Growth>, Error> {
        let branch: Vec<_> = branch.iter().map(as_if_conditions_held).collect();
        let mut work = WriteWorkspace::new(read, true);
        let is_applied = self.dry_run(&mut work, now_ms, |applier| {
            branch
                .iter()
                .try_for_each(|action| applier.expire_if_due(action.key()))?;
            let Ok(plan) = applier.plan_branch(&branch)? else {
                return Ok(false);
            };
            applier
                .apply_plan(plan, TransactionTag { id: 0, parts: 1 })
                .map(|_| true)
        })?;
        if !is_applied {
            return Ok(None);
        }

        let mut changed = work.entry_keys();
        changed.retain(|store_key| store_key.first() == Some(&RecordKind::Version.number()));
        changed.sort_unstable();
        changed.dedup();
        let sum = |total: Growth, store_key: &bytes::Bytes| {
            Ok(total + self.record_growth([read, &work], store_key)?)
        };
        changed.iter().try_fold(Growth::default(), sum).map(Some)
    }

    fn dry_run<T>(
        &self,
        work: &mut WriteWorkspace<'_>,
        now_ms: Option<u64>,
        run: impl FnOnce(&mut Applier<'_, '_, '_>) -> T,
    ) -> T {
        let mut copy = Self::create(self.group, self.meta.incarnation, self.injected_bugs);
        copy.meta = self.meta.clone();
        // Index entries do not count toward a quota.
        copy.meta.indexes.all.clear();
        let header = RecordHeader {
            index: self.meta.applied + 1,
            hlc: self.meta.hlc.tick(now_ms.unwrap_or(0)),
        };
        run(&mut Applier::new(&mut copy, header, now_ms, work))
    }

    /// Returns the difference between the two `states` of one record.
    fn record_growth(&self, states: [&dyn Read; 2], store_key: &[u8]) -> Result<Growth, Error> {
        let name = VersionKey::user_key(store_key)?;
        if let Some(Subkey {
            key,
            kind: SubkeyKind::Clear(_),
        }) = Subkey::parse(name)
        {
            // A clear removes the fields without touching their records.
            let [stored, _] = states;
            let (_, fields) = load(stored, &VersionKey::encode(self.group.into(), key))?;
            let payload = -fields
                .map_or(0, |summary| summary.bytes)
                .saturating_as::<i64>();
            return Ok(Growth {
                payload,
                ..Growth::default()
            });
        }

        let [before, after] = states.map(|state| {
            load(state, store_key).map(|(set, fields)| self.weigh(name, &set, fields))
        });
        let (before, after) = (before?, after?);
        Ok(Growth {
            bytes: after.bytes - before.bytes,
            items: after.items - before.items,
            payload: after.payload - before.payload,
        })
    }

    /// Returns the growth by which an absent record becomes this one.
    fn weigh(&self, name: &[u8], set: &SiblingSet, fields: Option<SubkeySummary>) -> Growth {
        if let Some(subkey) = Subkey::parse(name) {
            return Growth {
                payload: field_payload(subkey, set).saturating_as(),
                ..Growth::default()
            };
        }

        let (bytes, is_lww) = (
            RecordBytes::new(name, set, fields),
            self.meta.conflict_policy.is_lww(),
        );
        let hidden = if is_lww {
            set.lww_losers(SiblingDedup::Operation)
        } else {
            Vec::new()
        };
        let versions = set
            .siblings()
            .iter()
            .filter(|one| one.is_live() && !hidden.contains(&one.dot));
        let values = versions.clone().filter_map(|one| one.content.value());
        Growth {
            bytes: (bytes.visible - bytes.losers * usize::from(is_lww)).saturating_as(),
            items: (versions.count() as u64 + fields.map_or(0, |summary| summary.fields))
                .saturating_as(),
            payload: values
                .map(|value| payload(value))
                .sum::<usize>()
                .saturating_as(),
        }
    }
}

/// A write with a condition on the key's state takes effect only if it replaces that state. The log checks the condition.
fn as_if_conditions_held(action: &TransactionAction) -> TransactionAction {
    let mut action = action.clone();
    if let TransactionAction::Write {
        intent: intent @ (WriteIntent::IfValue(_) | WriteIntent::IfContext(_)),
        ..
    } = &mut action
    {
        *intent = WriteIntent::Overwrite;
    }
    action
}

fn load(read: &dyn Read, store_key: &[u8]) -> Result<(SiblingSet, Option<SubkeySummary>), Error> {
    let Some(record) = read.get_without_values(store_key)? else {
        return Ok(Default::default());
    };
    let set = VersionKey::decode_record(store_key, &record)?.1;
    Ok((set, VersionKey::subkey_summary(store_key, &record)?))
}

/// The members of sets are stored as names, but are data.
fn field_payload(subkey: Subkey<'_>, set: &SiblingSet) -> usize {
    let (SubkeyKind::Field(name), Some(version)) = (subkey.kind, set.field_version(0)) else {
        return 0;
    };
    match CollectionKind::of_field(name) {
        Some((CollectionKind::Set | CollectionKind::SortedSet, member)) => payload(member),
        Some((CollectionKind::List, _)) | None => {
            version.value().map_or(0, |value| payload(&value))
        }
    }
}

fn payload(value: &[u8]) -> usize {
    let text = (value.len() <= NUMBER_BYTES_MAX).then(|| str::from_utf8(value).ok());
    let is_number = text
        .flatten()
        .is_some_and(|text| text.parse::<f64>().is_ok());
    if is_number { 0 } else { value.len() }
}
