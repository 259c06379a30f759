//! A simulated client that restores a backup, with requests in the same order as `kv restore`.
//!
//! The client creates a keyspace, sends the versions of each shard until every zone has them,
//! finishes the restore, and then reads the keyspace back.
//!
//! This module does no I/O and has no clock; `world::restore` sends its requests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Hlc, Incarnation, Label, Part, SiblingSet, Version, ZoneId,
};
use meridian_core::api::backup::{BackupAsk, Restored};
use meridian_core::api::request::{
    Answer, Filter, KeyspaceAsk, KeyspaceConflicts, KeyspaceCreate, Query, Read, ReadLevel,
    Request, Response,
};
use meridian_core::api::write::Effect;
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::SCAN_KEYS_MAX;

use super::Whole;

/// The name of the keyspace that the restore creates.
const NAME: &str = "restored";

/// Maximum number of versions in one request. It is small enough that some shards need several
/// requests.
const SENT_MAX: usize = 100;

/// The properties of a version that readers can observe: its content, its expiry time, and the zone
/// and time of its write.
pub type Shown = (Content, Option<u64>, ZoneId, Hlc);

/// The versions of one shard that were written in one zone. They are numbered from 1.
#[derive(Clone, Debug)]
struct Stream {
    shard: ShardId,
    incarnation: Incarnation,
    effects: Vec<Effect>,
}

/// Identifies one request of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Question {
    /// Creates the keyspace to restore into.
    Begin,
    /// Sends a zone the next batch of the stream with this index.
    Fill(ZoneId, usize),
    /// Finishes the restore, which gives the keyspace its name.
    End,
    /// Reads the next page of a restored shard from a zone.
    Show(ZoneId, ShardId),
}

/// The keys that a scan of one shard in one zone has returned so far.
#[derive(Debug, Default)]
struct Pages {
    keys: Vec<(Bytes, SiblingSet)>,
    is_all: bool,
}

/// The state machine of a client that restores one backup and reads it back.
#[derive(Debug)]
pub struct Restore {
    policy: Policy,
    shows: Conflicts,
    shards: u16,
    streams: Vec<Stream>,
    op_floor_ms: u64,
    keyspace: Option<KeyspaceId>,
    /// The number of versions that each zone has received, by zone and stream index.
    received: BTreeMap<(ZoneId, usize), u64>,
    has_name: bool,
    /// The keys read back so far, by zone and shard.
    shown: BTreeMap<(ZoneId, ShardId), Pages>,
}

/// Returns the versions in `set` that readers can observe, sorted so that results can be compared.
pub fn shown(set: &SiblingSet) -> Vec<Shown> {
    let mut shown: Vec<Shown> = set.versions().iter().map(shown_of).collect();
    shown.sort();
    shown
}

fn shown_of(version: &Version<'_>) -> Shown {
    let newest = version.newest();
    let zone = newest.map_or(ZoneId::GLOBAL, |newest| newest.dot.zone());
    let written_at = newest.map_or(Hlc(0), |newest| newest.written_at);
    let expires_at_ms = version.expires_at_ms().filter(|_| version.is_live());
    (version.content(), expires_at_ms, zone, written_at)
}

/// Returns the versions to restore for `key`, each with the key to write it to. A map is replaced
/// by the versions of its subkeys.
fn restoring(key: &Bytes, set: &SiblingSet) -> Vec<(Bytes, Shown)> {
    let mut all = Vec::new();
    for version in set.versions() {
        let shown @ (_, expires_at_ms, zone, written_at) = &shown_of(&version);
        let Some(map) = version.newest().and_then(|newest| newest.content.map()) else {
            all.push((key.clone(), shown.clone()));
            continue;
        };
        let end = (
            Content::Value(Bytes::new()),
            *expires_at_ms,
            *zone,
            *written_at,
        );
        all.extend(expires_at_ms.map(|_| {
            (
                Part {
                    key,
                    label: Label::End,
                }
                .name(),
                end,
            )
        }));
        all.extend(map.versions().map(|field| {
            let (label, value) = (
                Label::Field(&field.name),
                Content::Value(field.value.clone()),
            );
            (
                Part { key, label }.name(),
                (value, None, field.dot.zone(), field.written_at),
            )
        }));
    }
    all
}

/// Splits a backup into streams. Each version becomes an effect that replaces nothing, under an
/// incarnation of the zone that wrote the version.
fn streams(whole: &Whole, nonce: u64) -> Vec<Stream> {
    let mut streams: BTreeMap<(ShardId, ZoneId), Vec<Effect>> = BTreeMap::new();
    for (shard, part) in &whole.parts {
        for (key, set) in &part.keys {
            for (key, (content, expires_at_ms, zone, written_at)) in restoring(key, set) {
                let effect = Effect {
                    key,
                    content,
                    replaced: CausalContext::new(),
                    written_at,
                    expires_at_ms,
                    op_id: None,
                    transaction: None,
                };
                streams.entry((*shard, zone)).or_default().push(effect);
            }
        }
    }
    let streams = streams.into_iter();
    let stream = |((shard, zone), effects)| Stream {
        shard,
        incarnation: Incarnation::new(zone, nonce),
        effects,
    };
    streams.map(stream).collect()
}

impl Restore {
    /// Creates a client that restores `backup` into a keyspace with the given replication and
    /// conflict policies.
    ///
    /// The new keyspace has no record of op ids with a timestamp before `op_floor_ms`.
    pub fn new(
        whole: &Whole,
        policy: Policy,
        shows: Conflicts,
        nonce: u64,
        op_floor_ms: u64,
    ) -> Self {
        Self {
            policy: Policy { epoch: 0, ..policy },
            shows,
            shards: u16::try_from(whole.parts.len()).unwrap_or(u16::MAX),
            streams: streams(whole, nonce),
            op_floor_ms,
            keyspace: None,
            received: BTreeMap::new(),
            has_name: false,
            shown: BTreeMap::new(),
        }
    }

    /// Returns the id of the keyspace being restored into, once it has been created.
    pub const fn keyspace(&self) -> Option<KeyspaceId> {
        self.keyspace
    }

    /// Returns the requests that can be sent now.
    pub fn questions(&self) -> Vec<Question> {
        if self.keyspace.is_none() {
            return vec![Question::Begin];
        }
        if self.has_name {
            return self.unread();
        }
        let unsent = self.unsent();
        if unsent.is_empty() {
            vec![Question::End]
        } else {
            unsent
        }
    }

    fn unsent(&self) -> Vec<Question> {
        let zones = self.zones_filled().into_iter();
        let all = zones.flat_map(|zone| (0..self.streams.len()).map(move |stream| (zone, stream)));
        let lacking = all.filter(|(zone, stream)| !self.has_stream(*zone, *stream));
        let questions = lacking.map(|(zone, stream)| Question::Fill(zone, stream));
        questions.collect()
    }

    fn unread(&self) -> Vec<Question> {
        let shards = self.shards;
        let zones = self.policy.zones.iter();
        let all = zones.flat_map(|zone| (0..shards).map(|shard| (*zone, ShardId(shard))));
        let unread = all.filter(|place| self.shown.get(place).is_none_or(|pages| !pages.is_all));
        let questions = unread.map(|(zone, shard)| Question::Show(zone, shard));
        questions.collect()
    }

    fn has_stream(&self, zone: ZoneId, stream: usize) -> bool {
        let received = self.received_by(zone, stream);
        let sent = self.streams.get(stream);
        sent.is_none_or(|sent| received >= sent.effects.len())
    }

    fn received_by(&self, zone: ZoneId, stream: usize) -> usize {
        let received = self.received.get(&(zone, stream)).copied();
        usize::try_from(received.unwrap_or(0)).unwrap_or(usize::MAX)
    }

    /// Returns the zones to send the versions to: every zone of an `async` keyspace, or otherwise
    /// one zone that can reach the keyspace's groups.
    fn zones_filled(&self) -> BTreeSet<ZoneId> {
        let zones = self.policy.zones.iter().copied();
        match self.policy.mode {
            Mode::Async => zones.collect(),
            Mode::Sync | Mode::Snapshot => self.first_zone().into_iter().collect(),
        }
    }

    fn first_zone(&self) -> Option<ZoneId> {
        self.policy.home.or(self.policy.zones.first().copied())
    }

    /// Returns the zone that should receive the request for `step`, and the request itself.
    pub fn request(&self, question: Question) -> Option<(ZoneId, Request)> {
        let near = self.first_zone()?;
        match question {
            Question::Begin => {
                let create = KeyspaceCreate {
                    name: NAME.to_owned(),
                    shards: Some(self.shards),
                    policy: self.policy.clone(),
                    near,
                };
                if self.shows == Conflicts::default() {
                    let ask = BackupAsk::RestoreBegin(Box::new(create));
                    return Some((near, Request::Backup(ask)));
                }
                let ask = KeyspaceConflicts {
                    name: NAME.to_owned(),
                    conflicts: self.shows,
                    with: Some(KeyspaceAsk::Restore(create)),
                };
                Some((near, Request::Conflicts(Box::new(ask))))
            }
            Question::Fill(zone, stream) => {
                let ask = BackupAsk::RestoreWrite(Box::new(self.next_of(zone, stream)?));
                Some((zone, Request::Backup(ask)))
            }
            Question::End => {
                let ask = BackupAsk::RestoreEnd {
                    keyspace: self.keyspace?,
                    give_up: false,
                };
                Some((near, Request::Backup(ask)))
            }
            Question::Show(zone, shard) => Some((zone, self.read(zone, shard)?)),
        }
    }

    fn next_of(&self, zone: ZoneId, stream: usize) -> Option<Restored> {
        let received = self.received_by(zone, stream);
        let stream = self.streams.get(stream)?;
        let next = stream.effects.iter().skip(received).take(SENT_MAX);
        Some(Restored {
            keyspace: self.keyspace?,
            shard: stream.shard,
            incarnation: stream.incarnation,
            first: u64::try_from(received)
                .unwrap_or(u64::MAX)
                .saturating_add(1),
            effects: next.cloned().collect(),
            op_floor_ms: self.op_floor_ms,
        })
    }

    fn read(&self, zone: ZoneId, shard: ShardId) -> Option<Request> {
        let is_mirror = self.policy.mode == Mode::Snapshot && self.policy.home != Some(zone);
        let before = self.shown.get(&(zone, shard));
        let last = before.and_then(|pages| pages.keys.last());
        let from = last.map_or_else(Bytes::new, |(key, _)| [key.as_ref(), &[0]].concat().into());
        Some(Request::Read(Read {
            keyspace: self.keyspace?,
            level: if is_mirror {
                ReadLevel::Eventual
            } else {
                ReadLevel::Linearizable
            },
            query: Query::Scan {
                shard,
                from,
                to: None,
                limit: SCAN_KEYS_MAX,
                filter: Filter::Live,
                keys_only: false,
            },
            session: None,
        }))
    }

    /// Handles the response to `step`. An unexpected response is ignored, so the request is sent
    /// again.
    pub fn take(&mut self, question: Question, response: Response) {
        match (question, response) {
            (Question::Begin, Response::KeyspaceCreated(id)) => self.keyspace = Some(id),
            (Question::Fill(zone, stream), Response::Backup(received)) => {
                self.received.insert((zone, stream), received.through);
            }
            (Question::End, Response::KeyspaceCreated(_)) => self.has_name = true,
            (Question::Show(zone, shard), Response::Read(answer)) => {
                if let Answer::Page { keys, more } = answer.unwrapped() {
                    let pages = self.shown.entry((zone, shard)).or_default();
                    pages.keys.extend(keys);
                    pages.is_all = !more;
                }
            }
            (_, _) => {}
        }
    }

    /// Returns the keys read back from each zone, or `None` until every zone has been read
    /// completely.
    pub fn result(&self) -> Option<BTreeMap<ZoneId, Vec<(Bytes, SiblingSet)>>> {
        let is_done = self.has_name && self.questions().is_empty();
        let mut zones: BTreeMap<ZoneId, Vec<(Bytes, SiblingSet)>> = BTreeMap::new();
        for ((zone, _), pages) in self.shown.iter().filter(|_| is_done) {
            let shown = zones.entry(*zone).or_default();
            shown.extend(pages.keys.iter().cloned());
        }
        is_done.then_some(zones)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::sim::backup::Part;
    use meridian_causal::{Dot, Sibling, VersionVector};
    use meridian_core::api::backup::{LogPlace, Received};

    const VERSIONS: u64 = 120;

    /// Returns a backup of one shard with `VERSIONS` keys, all written in zone 1.
    fn whole() -> Whole {
        let log = Incarnation::new(ZoneId(1), 7);
        let key = |number| {
            let sibling = Sibling {
                dot: Dot::new(log, number),
                content: Content::Value(Bytes::from_static(b"v")),
                written_at: Hlc::new(number, 0),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
            };
            let mut set = SiblingSet::new();
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
            (Bytes::from(format!("{number:03}")), set)
        };
        let part = Part {
            place: LogPlace { log, index: 1 },
            keys: (1..=VERSIONS).map(key).collect(),
        };
        Whole {
            keyspace: KeyspaceId::DEFAULT,
            view: 1,
            zone: 0,
            opened_ns: (0, 0),
            parts: BTreeMap::from([(ShardId(0), Arc::new(part))]),
        }
    }

    fn next(restore: &Restore, question: Question) -> (u64, usize) {
        match restore.request(question) {
            Some((_, Request::Backup(BackupAsk::RestoreWrite(sent)))) => {
                (sent.first, sent.effects.len())
            }
            other => panic!("{other:?} is asked"),
        }
    }

    #[test]
    fn a_zone_is_sent_what_it_lacks_and_the_name_comes_when_every_zone_has_all() {
        let policy = Policy {
            zones: vec![ZoneId(1), ZoneId(2)],
            ..Policy::default()
        };
        let mut restore = Restore::new(&whole(), policy, Conflicts::Siblings, 3, 0);
        assert_eq!(restore.questions(), [Question::Begin]);
        let id = KeyspaceId(9);
        restore.take(Question::Begin, Response::KeyspaceCreated(id));
        let [first, second] = [1, 2].map(|zone| Question::Fill(ZoneId(zone), 0));
        assert_eq!(restore.questions(), [first, second]);
        assert_eq!(next(&restore, first), (1, SENT_MAX));
        let received = |through| {
            Response::Backup(Received {
                through,
                op_floor_ms: 0,
            })
        };
        restore.take(first, received(115));
        assert_eq!(next(&restore, first), (116, 5));
        restore.take(first, received(VERSIONS));
        assert_eq!(restore.questions(), [second]);
        restore.take(second, received(VERSIONS));
        assert_eq!(restore.questions(), [Question::End]);
        assert!(restore.result().is_none());
    }
}
