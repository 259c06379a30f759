//! A simulated client that makes backups concurrently with the workload and the faults. It sends
//! requests in the same order as `kv backup create`.
//!
//! ```text
//! each shard   BackupRequest: begin        the shard starts to record deleted keys
//!              ViewOpen                    one point in time across all shards
//! each shard   Changed: deleted, entries   changes since the client's copy of the shard;
//!                                          all keys if the shard cannot list the changes
//! each shard   BackupRequest: complete     the shard discards the earlier deletion records
//! ```
//!
//! If a view is lost, the shards that were read completely from it become the base for incremental
//! reads from the next view. They are never part of the resulting backup themselves.
//!
//! This module does no I/O and has no clock; `world::backups` sends its requests.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::backup::{BackupAsk, Changed, ChangedKey, ChangedPage, Want};
use meridian_core::api::request::{Answer, Query, Read, ReadLevel, Request, Response};
use meridian_core::api::transaction::OpenView;
use meridian_core::ids::{KeyspaceId, ShardId};
use rand::rngs::SmallRng;

use super::{BackupCounts, Part, Whole};
use crate::sim::client::may_be_tried_again;
use crate::sim::rng::{Draw, MS, SEC};

/// Maximum number of attempts for one request.
const TRIES_MAX: u32 = 6;

/// Maximum number of views that a backup opens before it is abandoned.
const VIEWS_MAX: u32 = 4;

/// Fraction of backups that read so slowly that their view needs keep-alive requests.
const SLOW_SHARE: f64 = 0.15;

/// One request in the sequence that makes a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Begin(ShardId),
    Open,
    Read {
        shard: ShardId,
        want: Want,
        from: Bytes,
    },
    Close,
    End(ShardId),
}

/// The state machine of a client that makes one backup after another.
#[derive(Debug)]
pub struct BackupClient {
    /// Number of requests sent so far.
    pub sent: u64,
    /// The sequence number of the request in flight, or 0 between requests.
    pub awaited: u64,
    /// Statistics about this client's backups.
    pub counts: BackupCounts,
    rng: SmallRng,
    shards: u16,
    pause_ns: u64,
    zone: usize,
    is_slow: bool,
    /// The remaining requests, in the order in which they will be sent.
    steps: VecDeque<Step>,
    /// Number of failed attempts of the first request in `steps`.
    failed: u32,
    /// Number of views that the current backup has lost.
    lost: u32,
    view: Option<OpenView>,
    opened_ns: (u64, u64),
    /// The most recent contents of each shard, from any view. Incremental reads start from these.
    newest: BTreeMap<ShardId, Arc<Part>>,
    /// The shards that have been read completely from the current view.
    parts: BTreeMap<ShardId, Arc<Part>>,
    /// The changes received so far for the shard that is being read.
    told: Vec<ChangedKey>,
}

impl BackupClient {
    /// Creates a client, with no previous backup, for a keyspace of `shards` shards. The client
    /// pauses for at most `pause_ns` between two backups.
    pub fn new(shards: u16, pause_ns: u64, rng: SmallRng) -> Self {
        Self {
            sent: 0,
            awaited: 0,
            counts: BackupCounts::default(),
            rng,
            shards,
            pause_ns,
            zone: 0,
            is_slow: false,
            steps: VecDeque::new(),
            failed: 0,
            lost: 0,
            view: None,
            opened_ns: (0, 0),
            newest: BTreeMap::new(),
            parts: BTreeMap::new(),
            told: Vec::new(),
        }
    }

    /// Formats the remaining requests, to explain why a backup has not completed.
    pub fn to_ask(&self) -> String {
        format!("{:?}", self.steps)
    }

    /// Returns whether no backup is in progress.
    pub fn is_idle(&self) -> bool {
        self.steps.is_empty()
    }

    /// Starts a backup in one of `zones`.
    ///
    /// The client usually stays in the zone of the previous backup, because another zone has
    /// different logs and must be read in full.
    pub fn begin(&mut self, zones: &[usize]) {
        if !zones.contains(&self.zone) || self.rng.chance(0.15) {
            self.zone = self.rng.pick(zones).copied().unwrap_or(0);
        }
        self.is_slow = self.rng.chance(SLOW_SHARE);
        (self.failed, self.lost) = (0, 0);
        self.steps = self.all_shards().map(Step::Begin).collect();
        self.steps.push_back(Step::Open);
    }

    fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards).map(ShardId)
    }

    /// Returns the next request, the zone to send it to, and a random number that selects a node of
    /// that zone.
    pub fn request(&mut self, now: u64) -> Option<(Request, usize, usize)> {
        let keyspace = KeyspaceId::DEFAULT;
        let request = match self.steps.front()? {
            Step::Begin(shard) => Request::Backup(BackupAsk::Begins {
                keyspace,
                shard: *shard,
            }),
            Step::Open => {
                self.opened_ns.0 = now;
                Request::ViewOpen { keyspace }
            }
            Step::Read { shard, want, from } => self.read(*shard, *want, from.clone())?,
            Step::Close => Request::ViewClose {
                view: self.view.clone()?,
            },
            Step::End(shard) => Request::Backup(BackupAsk::Whole {
                keyspace,
                shard: *shard,
                place: self.parts.get(shard)?.place,
                cut_ms: self.opened_ns.1 / MS,
            }),
        };
        Some((request, self.zone, self.rng.index(usize::from(u16::MAX))))
    }

    fn read(&self, shard: ShardId, want: Want, from: Bytes) -> Option<Request> {
        let view = self.view.as_ref()?;
        let node = *view.pins.get(usize::from(shard.0))?;
        Some(Request::Read(Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::View { id: view.id, node },
            query: Query::Changed(Changed {
                shard,
                since: self.newest.get(&shard).map(|part| part.place),
                from,
                want,
            }),
            session: None,
        }))
    }

    /// Handles the result of the request in flight; `None` means a timeout. Returns the backup if
    /// this response completes it.
    pub fn take(&mut self, now: u64, result: Option<Result<Response, Error>>) -> Option<Whole> {
        match result {
            Some(Ok(response)) => {
                self.failed = 0;
                return self.answered(now, response);
            }
            Some(Err(error)) if !may_be_tried_again(&error) => self.failed = TRIES_MAX,
            Some(Err(_)) | None => self.failed += 1,
        }
        if self.failed >= TRIES_MAX {
            self.failed = 0;
            self.go_on_without();
        }
        None
    }

    /// Gives up on the next request after it has failed permanently or too often.
    fn go_on_without(&mut self) {
        match self.steps.pop_front() {
            Some(Step::Read { .. }) => {
                self.counts.views_lost += 1;
                self.lost += 1;
                self.steps.clear();
                if self.lost < VIEWS_MAX {
                    self.steps.push_back(Step::Open);
                }
            }
            Some(Step::Begin(_) | Step::Open) => self.steps.clear(),
            // The backup is already complete. At worst, the next one is larger.
            Some(Step::Close | Step::End(_)) | None => {}
        }
    }

    fn answered(&mut self, now: u64, response: Response) -> Option<Whole> {
        match (self.steps.pop_front()?, response) {
            (Step::Begin(_) | Step::End(_), Response::Backup(_))
            | (Step::Close, Response::ViewClosed) => None,
            (Step::Open, Response::ViewOpened(view)) => {
                self.opened_ns.1 = now;
                self.view = Some(view);
                self.parts.clear();
                self.told.clear();
                self.steps = self.all_shards().flat_map(|of| self.reads(of)).collect();
                None
            }
            (Step::Read { shard, want, .. }, Response::Read(Answer::Changed(page))) => {
                self.take_page(shard, want, *page)
            }
            // A client that receives unexpected responses never completes a backup, so the liveness
            // check fails.
            (_, _) => {
                self.steps.clear();
                None
            }
        }
    }

    /// Returns the requests that read `shard`. A slow backup first sends a keep-alive read to every
    /// shard, so that the view stays open.
    fn reads(&self, shard: ShardId) -> Vec<Step> {
        let read = |shard, want| Step::Read {
            shard,
            want,
            from: Bytes::new(),
        };
        let kept = self.all_shards().filter(|_| self.is_slow);
        let mut steps: Vec<Step> = kept.map(|other| read(other, Want::Nothing)).collect();
        steps.extend([Want::Gone, Want::Entries].map(|want| read(shard, want)));
        steps
    }

    fn take_page(&mut self, shard: ShardId, want: Want, page: ChangedPage) -> Option<Whole> {
        self.told.extend(page.keys);
        if let Some(from) = page.next {
            self.steps.push_front(Step::Read { shard, want, from });
            return None;
        }
        if want != Want::Entries {
            return None;
        }
        let before = self.newest.get(&shard).filter(|_| !page.full);
        let counted = if page.full {
            &mut self.counts.full
        } else {
            &mut self.counts.increments
        };
        *counted += 1;
        let told = std::mem::take(&mut self.told);
        let part = Arc::new(Part::built(before.map(Arc::as_ref), page.place, told));
        self.newest.insert(shard, Arc::clone(&part));
        self.parts.insert(shard, part);
        self.whole()
    }

    fn whole(&mut self) -> Option<Whole> {
        let view = self.view.as_ref()?;
        if self.parts.len() < usize::from(self.shards) {
            return None;
        }
        let whole = Whole {
            keyspace: view.keyspace,
            view: view.id,
            zone: self.zone,
            opened_ns: self.opened_ns,
            parts: self.parts.clone(),
        };
        self.counts.whole += 1;
        self.steps.push_back(Step::Close);
        self.steps.extend(self.all_shards().map(Step::End));
        Some(whole)
    }

    /// Returns a random delay before the next request. The long delays are skipped if `is_awaited`,
    /// that is, if the run is waiting for the backup to complete.
    pub fn pause_ns(&mut self, is_awaited: bool) -> u64 {
        let next = self.steps.front();
        let begins_shard = matches!(next, Some(Step::Read { want, .. }) if *want == Want::Gone);
        let (least, most) = match next {
            None if !is_awaited => (SEC, self.pause_ns),
            Some(_) if self.is_slow && begins_shard && !is_awaited => (2 * SEC, 15 * SEC),
            Some(_) if self.failed == 0 => (MS, 40 * MS),
            Some(_) | None => (50 * MS, 250 * MS),
        };
        self.rng.between(least, most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::rng::Streams;
    use meridian_causal::Incarnation;
    use meridian_core::api::backup::{LogPlace, Received};
    use meridian_core::ids::NodeId;

    /// Returns the response of nodes whose keyspace has had no writes since index 7, for a view at
    /// `index`.
    fn answer(request: &Request, index: u64) -> Response {
        if let Request::ViewOpen { keyspace } = request {
            return Response::ViewOpened(OpenView {
                id: index,
                keyspace: *keyspace,
                pins: vec![NodeId(1); 2],
            });
        }
        let Request::Read(Read {
            query: Query::Changed(asked),
            ..
        }) = request
        else {
            return Response::Backup(Received::default());
        };
        let log = Incarnation::from_raw(5);
        Response::Read(Answer::Changed(Box::new(ChangedPage {
            place: LogPlace { log, index },
            full: asked.since.is_none(),
            keys: Vec::new(),
            digest: (0, 0),
            next: None,
        })))
    }

    /// Drives the client until a backup completes or, if `stop_early` is set, until the client is
    /// about to read the second shard.
    fn go_on(client: &mut BackupClient, index: u64, stops: bool) -> Option<Whole> {
        loop {
            let (request, ..) = client.request(0)?;
            let is_second = matches!(client.steps.front(), Some(Step::Read { shard, want, .. })
                if *shard == ShardId(1) && *want == Want::Gone);
            if stops && is_second {
                return None;
            }
            let whole = client.take(0, Some(Ok(answer(&request, index))));
            if whole.is_some() {
                return whole;
            }
        }
    }

    #[test]
    fn what_came_whole_of_a_lost_view_is_read_on_from_and_is_no_part_of_the_next() {
        let mut client = BackupClient::new(2, SEC, Streams::new(1).stream("test", 0));
        client.begin(&[0]);
        assert_eq!(go_on(&mut client, 8, true), None);
        assert_eq!(client.take(0, Some(Err(Error::ViewLost))), None);
        let whole = go_on(&mut client, 9, false).unwrap();
        let places = whole.parts.values().map(|part| part.place.index);
        assert_eq!((whole.view, places.collect::<Vec<_>>()), (9, vec![9, 9]));
        let counts = client.counts;
        assert_eq!(
            (counts.full, counts.increments, counts.views_lost),
            (2, 1, 1)
        );
    }

    #[test]
    fn a_backup_of_which_every_view_is_lost_is_given_up() {
        let mut client = BackupClient::new(2, SEC, Streams::new(1).stream("test", 0));
        client.begin(&[0]);
        for lost in 1..=VIEWS_MAX {
            assert!(!client.is_idle());
            assert_eq!(go_on(&mut client, u64::from(lost), true), None);
            assert_eq!(client.take(0, Some(Err(Error::ViewLost))), None);
        }
        assert!(client.is_idle());
    }
}
