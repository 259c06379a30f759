//! Serves all gets that arrive for a shard in one turn under one linearizable read, their *carrier*.
//!
//! The carrier starts after the gets have arrived, and returns the leader's applied index. A replica that has applied this
//! index has the value that the leader had then, for every key that is not locked and has no later stamp. All other gets
//! are left to the driver. So are those of a group that spans zones, where a poll or a lease clears only its own key.
//!
//! Invariant: every batch is answered once, because every carrier completes by its deadline.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::SiblingSet;

use crate::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use crate::api::round_gets::{KeyPart, RoundGet, RoundValue};
use crate::api::store_validity::StoreValidity;
use crate::consensus::access_preconditions::AccessKind;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, RequestId};
use crate::limits::{
    CARRIED_EXPIRY_MARGIN_MS, CARRIED_LOOKUPS_MAX, CARRIED_VALUE_BYTES_MAX,
    CARRIER_CATCH_UP_MS_MAX, CARRIER_MS_MAX,
};
use crate::node_context::NodeContext;
use crate::reads::metadata;
use crate::shard::Shard;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::records::versions::last_change_index;
use crate::store::record_cache::CachedReader;
use crate::tracker::wait_reason::InternalWait;
use crate::tracker::{CallTarget, InternalCall};

/// Gets of one shard, each as its batch and its position there.
type Riders = Vec<(RequestId, usize)>;

/// The batches of gets that a core has not answered yet.
#[derive(Default)]
pub(crate) struct GetRounds {
    batches: BTreeMap<RequestId, Batch>,
    /// The gets that have arrived since the last turn.
    arrived: BTreeMap<GroupId, Riders>,
    /// The gets whose carrier is on its way, by its number.
    carried: BTreeMap<u64, (GroupId, Riders)>,
    carriers: u64,
    confirmed: Vec<Confirmed>,
    /// The index of each group's last carrier. Only the injected bug fills it.
    last_indexes: BTreeMap<GroupId, u64>,
}

struct Batch {
    gets: Vec<RoundGet>,
    values: Vec<Option<RoundValue>>,
    /// The number of gets that wait for a carrier or for their replica.
    waiting: usize,
    lookups_left: u64,
}

/// Gets that wait for their replica to apply `index`.
struct Confirmed {
    group: GroupId,
    riders: Riders,
    index: u64,
    deadline_ns: u64,
}

/// Reads the keys of a shard as of a carrier.
struct CarriedReader<'r> {
    keys: LogicalKeyReader<'r>,
    shard: &'r Shard,
    index: u64,
    live_until_ms: u64,
}

type Answers = Vec<(RequestId, Vec<Option<RoundValue>>)>;

impl GetRounds {
    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.confirmed.iter().map(|gets| gets.deadline_ns).min()
    }

    pub(crate) fn receive_carrier(
        &mut self,
        node: &NodeContext,
        number: u64,
        result: &Result<Response, Error>,
        out: &mut Answers,
    ) {
        let Some((group, riders)) = self.carried.remove(&number) else {
            return;
        };
        let Ok(Response::Read(ReadResult::StampedKey {
            unchanged_through: index @ 1..,
            ..
        })) = *result
        else {
            return self.finish(&riders, None, out);
        };

        if node.config.injected_bugs.early_carrier.is_on() {
            self.last_indexes.insert(group, index);
        }
        self.confirm(node, group, riders, index);
    }

    fn confirm(&mut self, node: &NodeContext, group: GroupId, riders: Riders, index: u64) {
        self.confirmed.push(Confirmed {
            group,
            riders,
            index,
            deadline_ns: node.now.after_ms(CARRIER_CATCH_UP_MS_MAX),
        });
    }

    /// Reads the values of `riders` if there is a `reader`, and answers the batches that this completes.
    fn finish(&mut self, riders: &Riders, reader: Option<&CarriedReader<'_>>, out: &mut Answers) {
        for riders in riders.chunk_by(|one, other| one.0 == other.0) {
            let Some((id, batch)) = riders
                .first()
                .and_then(|(id, _)| Some((*id, self.batches.get_mut(id)?)))
            else {
                continue;
            };
            for (reader, (_, position)) in reader.into_iter().cycle().zip(riders) {
                batch.read(*position, reader);
            }

            batch.waiting -= riders.len();
            if batch.waiting == 0 {
                out.extend(self.batches.remove(&id).map(|batch| (id, batch.values)));
            }
        }
    }

    /// Answers every batch with the values that it has so far.
    pub(crate) fn cancel_all(&mut self, out: &mut Answers) {
        let batches = std::mem::take(self).batches.into_iter();
        out.extend(batches.map(|(id, batch)| (id, batch.values)));
    }

    fn first_key(&self, riders: &Riders) -> Option<Bytes> {
        let (id, position) = riders.first()?;
        Some(self.batches.get(id)?.gets.get(*position)?.key.clone())
    }
}

impl Batch {
    fn read(&mut self, position: usize, reader: &CarriedReader<'_>) {
        let get = self
            .gets
            .get(position)
            .filter(|get| get.lookups() <= self.lookups_left);
        let Some((get, slot)) = get.zip(self.values.get_mut(position)) else {
            return;
        };
        self.lookups_left -= get.lookups();
        *slot = reader.read(get);

        let siblings = slot.iter().flat_map(|value| value.set.siblings());
        if siblings
            .map(|sibling| sibling.content.size_bytes())
            .sum::<usize>()
            > CARRIED_VALUE_BYTES_MAX
        {
            (*slot, self.lookups_left) = (None, 0);
        }
    }
}

impl CarriedReader<'_> {
    fn read(&self, RoundGet { key, part }: &RoundGet) -> Option<RoundValue> {
        let loaded = match part {
            KeyPart::Whole => self.keys.load_stamped(key, None),
            KeyPart::Metadata => metadata::load(self.keys, key),
            KeyPart::Stamp => last_change_index(self.keys.read, self.keys.prefix, key)
                .map(|stamp| (stamp, SiblingSet::new())),
            KeyPart::Selected(selection) => self.keys.load_stamped(key, Some(selection)),
            KeyPart::OnlyFields(names) => self.keys.load_only_fields(key, names),
        };
        // The get's own read reports a failure, or finds another replica.
        let (stamp, set) = loaded.ok()?;

        let is_current = stamp <= Some(self.index) && self.shard.locks().writer_of(key).is_none();
        let mut live = set.siblings().iter().filter(|sibling| sibling.is_live());
        let is_lasting = live.all(|sibling| {
            sibling
                .expires_at_ms
                .is_none_or(|at_ms| at_ms > self.live_until_ms)
        });
        (is_current && is_lasting).then_some(RoundValue {
            set,
            stamp,
            index: self.index,
        })
    }
}

impl Core {
    pub(crate) fn queue_gets(&mut self, id: RequestId, keyspace: KeyspaceId, gets: Vec<RoundGet>) {
        let is_serving = !self.poisoned
            && self.store_validity() == StoreValidity::Valid
            && !self.node.is_below_floor()
            && !self.node.has_mirror_of(keyspace);
        let sharding = self.node.sharding(keyspace);
        let mut groups = vec![None; sharding.shards.into()];

        let mut waiting = 0;
        for (position, get) in gets.iter().enumerate().filter(|_| is_serving) {
            let shard = sharding.shard_of(&get.key);
            let look_up = || {
                let group = self.node.group_for_shard(keyspace, shard).ok();
                group.filter(|group| self.carrying_shard(*group).is_some())
            };
            let slot = groups.get_mut(usize::from(shard.0));
            if let Some(group) = slot.and_then(|slot| *slot.get_or_insert_with(look_up)) {
                self.get_rounds
                    .arrived
                    .entry(group)
                    .or_default()
                    .push((id, position));
                waiting += 1;
            }
        }

        let values = vec![None; gets.len()];
        if waiting == 0 {
            return self.tracker.out.gets.push((id, values));
        }
        let batch = Batch {
            gets,
            values,
            waiting,
            lookups_left: CARRIED_LOOKUPS_MAX,
        };
        self.get_rounds.batches.insert(id, batch);
    }

    /// Returns this core's replica of `id`, if it may serve gets under a carrier.
    fn carrying_shard(&self, id: GroupId) -> Option<&Shard> {
        let group = self.groups.group(id).filter(|_| !id.spans_zones())?;
        let access = group.check_preconditions(&self.node, AccessKind::LinearizableRead);
        let may_serve = access.is_ok() && !group.is_witness() && !self.is_fill_unconfirmed(id);
        group.complete_shard().filter(|_| may_serve)
    }

    /// Sends a carrier for each shard whose gets have arrived.
    pub(crate) fn send_carriers(&mut self) {
        for (group, mut riders) in std::mem::take(&mut self.get_rounds.arrived) {
            let rounds = &mut self.get_rounds;
            let key = rounds.first_key(&riders).unwrap_or_default();
            if let Some(index) = rounds.last_indexes.get(&group).copied() {
                rounds.confirm(&self.node, group, std::mem::take(&mut riders), index);
            }

            rounds.carriers += 1;
            rounds.carried.insert(rounds.carriers, (group, riders));
            let wait = InternalWait::Carrier(rounds.carriers);
            let read = Read {
                keyspace: group.keyspace,
                level: ReadLevel::Linearizable,
                query: Query::Metadata { key },
                session: None,
            };
            let deadline_ns = self.node.now.after_ms(CARRIER_MS_MAX);
            self.send_internal(InternalCall::new(
                CallTarget::Leader(group),
                read,
                (wait, deadline_ns),
            ));
        }
    }

    /// Serves the gets whose replica has reached their carrier. The store must have every batch so far.
    pub(crate) fn serve_confirmed_gets(&mut self) {
        if self.get_rounds.confirmed.is_empty() {
            return;
        }
        let (mut rounds, mut answers) = (std::mem::take(&mut self.get_rounds), Vec::new());
        let store = CachedReader::new(&*self.node.engine, &self.record_cache);
        let now_ms = self.node.agreed_time_ms().unwrap_or(u64::MAX);

        for gets in std::mem::take(&mut rounds.confirmed) {
            let shard = self.carrying_shard(gets.group);
            let is_behind = shard.is_some_and(|shard| shard.meta().applied < gets.index);
            if is_behind && self.node.now.mono_ns < gets.deadline_ns {
                rounds.confirmed.push(gets);
                continue;
            }

            let reader = shard.filter(|_| !is_behind).map(|shard| CarriedReader {
                keys: LogicalKeyReader::as_logged(&store, gets.group.into()),
                shard,
                index: gets.index,
                live_until_ms: now_ms.saturating_add(CARRIED_EXPIRY_MARGIN_MS),
            });
            rounds.finish(&gets.riders, reader.as_ref(), &mut answers);
        }
        self.get_rounds = rounds;
        self.tracker.out.gets.append(&mut answers);
    }
}
