//! Range scans. Each shard is read for one page from the same start key, the pages are merged, and
//! a page token records where to continue.
//!
//! A page token is opaque and authenticated. It contains a key, and is valid only for the range and
//! options of the scan that issued it, so that a client cannot skip a page by using the wrong
//! token.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use meridian_causal::{Incarnation, Sameness, SiblingSet, VersionVector};
use meridian_core::Error;
use meridian_core::api::mirror::MirrorStamp;
use meridian_core::api::request::{Answer, Filter, Query, Read, ReadLevel, Request, Response};
use meridian_core::api::transaction::OpenView;
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::users::Right;
use meridian_core::ids::ShardId;
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, RANGE_KEYS_MAX, SCAN_KEYS_MAX};
use meridian_core::reads::merge_pages;
use meridian_proto::kv::v1 as kv;
use prost::Message as _;

use super::KvService;
use super::page_token::Fingerprint;
use super::serving::Form;
use super::size::{ENVELOPE_BYTES, Page};
use crate::access::{Rights, Verdict, What};
use crate::calls::Ask;
use crate::convert::answers::{mirror_to_wire, read_level as level_to_wire};
use crate::convert::operations::check_stamped;
use crate::convert::scope::Scope;
use crate::convert::transactions::stamps;
use crate::convert::{Failure, sessions, views};
use crate::cores::Kind;
use crate::limits::{SCAN_LIMIT_DEFAULT, SESSION_SIZE_BYTES_MAX};

/// Space that a response needs in addition to its entries: a page token that contains a key, a
/// session token, and the identity of the serving node.
const PAGE_BESIDE_BYTES: usize = SESSION_SIZE_BYTES_MAX + 2 * KEY_SIZE_BYTES_MAX + ENVELOPE_BYTES;

/// Options of a scan that depend on the caller rather than on the scan request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) form: Form,
    /// Whether the scan may be forwarded to the home zone if this zone has only a mirror of the
    /// keyspace.
    pub(super) forward: bool,
    /// The size in bytes of the largest response that the caller accepts.
    pub(super) limit: usize,
    /// If set, the scan lists the directory whose name is this many bytes long. Subdirectories are
    /// returned as entries without siblings.
    pub(super) within: Option<usize>,
}

/// A validated and authorized scan.
#[derive(Debug)]
struct Plan {
    from: Bytes,
    to: Option<Bytes>,
    limit: usize,
    source: Source,
    filter: Filter,
    keys_only: bool,
    session: Bytes,
    /// The read level as the request specified it.
    level: Option<kv::ReadLevel>,
    /// The scan parameters to which page tokens are bound.
    fingerprint: Fingerprint,
    /// Proof that the caller may read the entire range. The permission is checked again for every
    /// page.
    verdict: Verdict,
}

/// The state that a scan reads.
#[derive(Clone, Debug)]
enum Source {
    /// The current state of the shards, at this read level.
    Level(ReadLevel),
    /// The current state of the shards, with the version stamps that a transaction needs.
    Stamped,
    /// The snapshot of an open view.
    View(OpenView),
}

impl Source {
    fn new(scope: &Scope<'_>, scan: &kv::Scan) -> Result<Self, Failure> {
        if !scan.view.is_empty() {
            let view = scope.view(&scan.view)?;
            check_stamped(scan.stamped, views::level_of(&view, ShardId(0))?)?;
            return Ok(Self::View(view));
        }
        let level = scope.read_level(scan.level, scan.stamped)?;
        check_stamped(scan.stamped, level)?;
        if !scan.stamped {
            return Ok(Self::Level(level));
        }
        if scan.keys_only || scan.conflicts_only {
            let message = "a scan that requests version stamps for a transaction (`stamped`) cannot also set `keys_only` \
                           or `conflicts_only`";
            return Err(Failure::invalid("INVALID_ARGUMENT", message));
        }
        Ok(Self::Stamped)
    }

    fn level_of(&self, shard: ShardId) -> Result<ReadLevel, Failure> {
        match self {
            Self::Level(level) => Ok(*level),
            Self::Stamped => Ok(ReadLevel::Linearizable),
            Self::View(view) => views::level_of(view, shard),
        }
    }
}

/// The merged result of reading one page from every shard.
#[derive(Debug, Default)]
struct Merged {
    entries: Vec<kv::Entry>,
    next: Option<Bytes>,
    range_stamps: Vec<kv::RangeStamp>,
    /// The writes that each shard had received, if the read requested this information.
    seen: Vec<(ShardId, VersionVector)>,
    /// The staleness of the most stale replica that was read, or `None` if it is unknown.
    age_ms: Option<u64>,
}

impl Plan {
    fn new(scope: &Scope<'_>, scan: &kv::Scan) -> Result<Self, Failure> {
        let fingerprint = Fingerprint::new(scope, scan);
        let start = scan.from.clone().max(scan.prefix.clone());
        let to = end_of(&scan.prefix, &scan.to);
        let range = What::Range(scope.keyspace, (&start, to.as_deref()));
        let verdict = scope.rights.judge(Right::Read, range)?;
        let from = if scan.page_token.is_empty() {
            start
        } else {
            fingerprint.open(&scan.page_token)?
        };
        let asked = if scan.limit == 0 {
            SCAN_LIMIT_DEFAULT
        } else {
            scan.limit
        };
        Ok(Self {
            from,
            to,
            limit: usize::try_from(asked)
                .unwrap_or(SCAN_KEYS_MAX)
                .min(SCAN_KEYS_MAX),
            source: Source::new(scope, scan)?,
            session: scan.session.clone(),
            level: scan.level.filter(|_| scan.view.is_empty()),
            filter: if scan.conflicts_only {
                Filter::Conflicts
            } else {
                Filter::Live
            },
            keys_only: scan.keys_only,
            fingerprint,
            verdict,
        })
    }

    fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }

    fn asks(&self, scope: &Scope<'_>) -> Result<Vec<Ask>, Failure> {
        let keyspace = scope.keyspace.id;
        let ask = |shard| {
            let shard = ShardId(shard);
            let (named, level) = (self.level.as_ref(), self.source.level_of(shard)?);
            Ok(Ask {
                kind: Kind::Page,
                keyspace,
                shard,
                request: Request::Read(Read {
                    keyspace,
                    level,
                    query: self.query(shard),
                    session: scope.session_of(&self.session, named, level, shard)?,
                }),
                verdict: self.verdict,
            })
        };
        (0..scope.keyspace.shards).map(ask).collect()
    }

    fn query(&self, shard: ShardId) -> Query {
        let (from, to, limit) = (self.from.clone(), self.to.clone(), self.limit);
        match self.source {
            Source::Stamped => Query::Range {
                shard,
                from,
                to,
                limit: limit.min(RANGE_KEYS_MAX),
            },
            Source::Level(_) | Source::View(_) => Query::Scan {
                shard,
                from,
                to,
                limit,
                filter: self.filter,
                keys_only: self.keys_only,
            },
        }
    }

    /// Returns the stamp of the range that was read from one shard's log, from the start of the
    /// page to `end`.
    fn range_stamp(
        &self,
        shard: ShardId,
        log: Incarnation,
        end: Bytes,
        stamp: u128,
    ) -> kv::RangeStamp {
        kv::RangeStamp {
            shard: u32::from(shard.0),
            from: self.from.clone(),
            to: end,
            stamp: stamps::range_to_wire(stamp, log),
        }
    }
}

impl Plan {
    /// Returns the rule that decides which siblings count as one version. A keys-only scan has no
    /// values, so it can only compare operations.
    const fn sameness(&self) -> Sameness {
        if self.keys_only {
            Sameness::Operation
        } else {
            Sameness::Content
        }
    }

    /// Returns the rule that decides which siblings count as one version in a last-writer-wins
    /// keyspace.
    const fn alike(&self) -> Sameness {
        if self.keys_only {
            Sameness::Operation
        } else {
            Sameness::Value
        }
    }

    /// Returns the position to store in a page token: the next key, preceded by the generation if
    /// the scan reads a mirror.
    fn position(&self, next: &[u8]) -> Vec<u8> {
        match self.source {
            Source::Level(ReadLevel::Mirror { generation }) => {
                [&generation.to_be_bytes(), next].concat()
            }
            Source::Level(_) | Source::Stamped | Source::View(_) => next.to_vec(),
        }
    }

    /// Pins the scan to one generation of a mirror: the current generation on the first page, and
    /// the one in the page token afterwards. Fails if the mirror is too stale for a bounded read.
    fn pin(&mut self, stamp: MirrorStamp, first: bool) -> Result<MirrorStamp, Failure> {
        if let Source::Level(ReadLevel::Bounded { max_age_ms }) = self.source
            && stamp.age_ms > max_age_ms
        {
            return Err(Failure::from_core(Error::Stale {
                behind_ms: Some(stamp.age_ms - max_age_ms),
                node: None,
            }));
        }
        let mut pinned = stamp;
        if !first {
            let (generation, from) = self.from.split_first_chunk::<8>().ok_or_else(|| {
                let message = "invalid page token: this scan reads from a mirror (a read-only copy), but the token did not come from \
                    a scan of a mirror; restart the \
                    scan without a page token";
                Failure::invalid("BAD_PAGE_TOKEN", message)
            })?;
            pinned.generation = u64::from_be_bytes(*generation);
            self.from = self.from.slice_ref(from);
        }
        self.source = Source::Level(ReadLevel::Mirror {
            generation: pinned.generation,
        });
        Ok(pinned)
    }
}

impl KvService {
    /// Pins the scan to one generation for all its pages, if this zone mirrors the keyspace and the
    /// scan can be served by a mirror. Returns the stamp of that generation.
    async fn at_mirror(
        &self,
        scope: &Scope<'_>,
        plan: &mut Plan,
        first: bool,
        timeout: Duration,
    ) -> Result<Option<MirrorStamp>, Failure> {
        let mirrored = matches!(
            plan.source,
            Source::Level(ReadLevel::Eventual | ReadLevel::Bounded { .. })
        );
        if !mirrored || plan.filter == Filter::Conflicts {
            return Ok(None);
        }
        let shown = self.calls.mirror_shown(scope.keyspace, timeout).await;
        match shown.map_err(Failure::from_core)? {
            Some(stamp) => plan.pin(stamp, first).map(Some),
            None => Ok(None),
        }
    }

    /// Returns one page of a scan.
    pub(super) async fn scan_page(
        &self,
        keyspace: &str,
        rights: &Rights,
        scan: kv::Scan,
        timeout: Duration,
        caller: Caller,
    ) -> Result<kv::ScanResponse, Failure> {
        let Caller { form, forward, .. } = caller;
        let catalog = self.calls.shared.catalog();
        let scope = Scope::find(
            &catalog,
            keyspace,
            self.calls.shared.zone,
            self.calls.shared.clock.times(),
        )?
        .by(rights);
        let mut plan = Plan::new(&scope, &scan)?;
        if let Some(within) = caller.within {
            plan.filter = Filter::Folders { within };
        }
        let asked = plan.source.level_of(ShardId(0))?;
        let mirror = if forward {
            None
        } else {
            self.at_mirror(&scope, &mut plan, scan.page_token.is_empty(), timeout)
                .await?
        };
        let merged = if plan.is_empty() {
            Merged::default()
        } else {
            self.page(&scope, &plan, caller, timeout).await?
        };
        Ok(kv::ScanResponse {
            entries: merged.entries,
            next_page_token: merged
                .next
                .map(|next| plan.fingerprint.seal(&plan.position(&next)))
                .unwrap_or_default(),
            level: Some(level_to_wire(asked)),
            served_by: (form == Form::Unary).then(|| self.calls.shared.served_by()),
            staleness_ms: mirror.map_or(merged.age_ms.unwrap_or(0), |stamp| stamp.age_ms),
            staleness_unknown: mirror.is_none() && merged.age_ms.is_none(),
            session: scope.session_after_scan(&scan.session, &merged.seen),
            stamp_ms: if form == Form::Unary {
                scope.times.stamp_ms
            } else {
                0
            },
            range_stamps: merged.range_stamps,
            mirror: mirror.map(mirror_to_wire),
        })
    }

    async fn page(
        &self,
        scope: &Scope<'_>,
        plan: &Plan,
        caller: Caller,
        timeout: Duration,
    ) -> Result<Merged, Failure> {
        let mut pages = Vec::new();
        let mut range_stamps = Vec::new();
        let asks = plan.asks(scope)?.into_iter();
        let asks = asks.map(|ask| ask.forwardable(caller.forward)).collect();
        let answers = self.calls.ask(asks, timeout).await;
        let (mut seen, mut age_ms) = (Vec::new(), Some(0));
        for (place, answer) in answers.into_iter().enumerate() {
            let answer = answer.map_err(|error| Failure::named(error, scope.catalog))?;
            let (answer, shown) = sessions::unwrap(answer);
            let shard = ShardId(u16::try_from(place).unwrap_or(u16::MAX));
            if let Some(shown) = shown {
                age_ms = age_ms.and_then(|oldest| Some(shown.age_ms?.max(oldest)));
                seen.push((shard, shown.seen));
            }
            let Response::Read(read) = answer else {
                return Err(Failure::unexpected_answer());
            };
            match read.unwrapped() {
                Answer::Page { keys, more } => pages.push((keys, more)),
                Answer::Range {
                    keys,
                    end,
                    stamp,
                    more,
                } => {
                    range_stamps.push(plan.range_stamp(shard, scope.log_of(shard), end, stamp));
                    pages.push((keys, more));
                }
                Answer::Key(_)
                | Answer::Digest(_)
                | Answer::Count(_)
                | Answer::Touched(_)
                | Answer::Examined { .. }
                | Answer::Holds(_)
                | Answer::Leases(_)
                | Answer::Returned { .. }
                | Answer::Changed(_)
                | Answer::Shown(_)
                | Answer::Mirrored(..) => return Err(Failure::unexpected_answer()),
            }
        }
        let stamps: usize = range_stamps.iter().map(prost::Message::encoded_len).sum();
        let page = Page::new(caller.limit, PAGE_BESIDE_BYTES + stamps);
        let (keys, next) = merge_pages(pages, plan.limit);
        let (entries, next) = entries_of(scope, plan, keys, next, page);
        Ok(Merged {
            entries,
            next,
            range_stamps,
            seen,
            age_ms,
        })
    }
}

/// Returns the exclusive end of a scan: `to` or the end of the `prefix` range, whichever comes
/// first. `None` means that the scan is unbounded.
pub(super) fn end_of(prefix: &[u8], to: &Bytes) -> Option<Bytes> {
    let asked = (!to.is_empty()).then(|| to.clone());
    match (prefix_end(prefix), asked) {
        (Some(end), Some(to)) => Some(end.min(to)),
        (end, to) => end.or(to),
    }
}

/// Returns the smallest key that sorts after all keys with `prefix`, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return Some(end.into());
        }
    }
    None
}

/// Encodes the keys of a merged page until the size budget is used up. Returns the entries and the
/// key at which to continue.
fn entries_of(
    scope: &Scope<'_>,
    plan: &Plan,
    keys: Vec<(Bytes, SiblingSet)>,
    mut next: Option<Bytes>,
    mut page: Page,
) -> (Vec<kv::Entry>, Option<Bytes>) {
    let mut entries = Vec::with_capacity(keys.len());
    let (shows, sameness) = (scope.shows(), plan.sameness());
    for (key, set) in keys {
        let shown = match (shows, plan.filter) {
            (Conflicts::Siblings, _) => Cow::Borrowed(&set),
            // Skip keys without a live LWW loser; a delete that lost is not a conflict. A keys-only
            // scan cannot determine whether the values differ.
            (Conflicts::Newest { .. }, Filter::Conflicts) if set.lost(plan.alike()).is_empty() => {
                continue;
            }
            (Conflicts::Newest { .. }, Filter::Conflicts) => Cow::Borrowed(&set),
            (Conflicts::Newest { .. }, Filter::Live | Filter::Folders { .. }) => {
                Cow::Owned(shows.read_by(&set, plan.alike()).into_owned())
            }
        };
        let is_folder = set.is_empty();
        if !shown.has_live() && !is_folder {
            continue;
        }
        let entry = scope.entry(key, &shown, sameness);
        if !page.takes(entry.encoded_len()) {
            // The page is full, so the next page starts at the first key that did not fit.
            next = Some(entry.key);
            break;
        }
        entries.push(entry);
    }
    (entries, next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::catalog::{Catalog, Keyspace, Policy};
    use meridian_core::ids::KeyspaceId;

    fn catalog() -> Catalog {
        let keyspace = Keyspace::new(KeyspaceId(1), "default", 4, Policy::default());
        Catalog {
            revision: 1,
            keyspaces: [(KeyspaceId(1), keyspace)].into(),
            ..Catalog::default()
        }
    }

    fn scan(prefix: &'static [u8], from: &'static [u8], to: &'static [u8]) -> kv::Scan {
        kv::Scan {
            prefix: prefix.into(),
            from: from.into(),
            to: to.into(),
            ..kv::Scan::default()
        }
    }

    fn plan(catalog: &Catalog, scan: &kv::Scan) -> Result<Plan, Failure> {
        Plan::new(
            &Scope::find(catalog, "", meridian_causal::ZoneId(1), 0)
                .unwrap()
                .by(Rights::all()),
            scan,
        )
    }

    #[test]
    fn a_prefix_and_a_range_meet_in_the_narrower_one() {
        let catalog = catalog();
        let range = |s: kv::Scan| plan(&catalog, &s).map(|plan| (plan.from, plan.to)).unwrap();
        assert_eq!(
            range(scan(b"ab", b"", b"")),
            ("ab".into(), Some("ac".into()))
        );
        assert_eq!(
            range(scan(b"ab", b"abc", b"abd")),
            ("abc".into(), Some("abd".into()))
        );
        assert_eq!(range(scan(b"", b"x", b"")), ("x".into(), None));
        assert_eq!(
            range(scan(b"\xff", b"", b"")),
            (Bytes::from_static(b"\xff"), None)
        );
        assert!(plan(&catalog, &scan(b"ab", b"b", b"")).unwrap().is_empty());
    }

    #[test]
    fn a_page_token_holds_for_its_scan_only() {
        let catalog = catalog();
        let first = plan(&catalog, &scan(b"ab", b"", b"")).unwrap();
        let token = first.fingerprint.seal(b"abc");
        let next = kv::Scan {
            page_token: token.clone(),
            ..scan(b"ab", b"", b"")
        };
        assert_eq!(plan(&catalog, &next).unwrap().from, "abc");
        let other = kv::Scan {
            page_token: token.clone(),
            ..scan(b"a", b"", b"")
        };
        assert_eq!(
            plan(&catalog, &other).unwrap_err().reason(),
            "BAD_PAGE_TOKEN"
        );
        let mut forged = token.to_vec();
        forged.push(b'z');
        for bad in [forged, token[..5].to_vec(), vec![0]] {
            let bad = kv::Scan {
                page_token: bad.into(),
                ..scan(b"ab", b"", b"")
            };
            assert_eq!(plan(&catalog, &bad).unwrap_err().reason(), "BAD_PAGE_TOKEN");
        }
    }

    #[test]
    fn a_stamped_scan_is_linearizable_and_whole_or_refused() {
        let catalog = catalog();
        let stamped = |change: fn(&mut kv::Scan)| {
            let mut scan = kv::Scan {
                stamped: true,
                ..scan(b"ab", b"", b"")
            };
            change(&mut scan);
            plan(&catalog, &scan)
        };
        let good = stamped(|_| {}).unwrap();
        assert!(matches!(good.query(ShardId(1)), Query::Range { .. }));
        for bad in [
            stamped(|scan| scan.keys_only = true),
            stamped(|scan| scan.conflicts_only = true),
        ] {
            assert_eq!(bad.unwrap_err().reason(), "INVALID_ARGUMENT");
        }
        let level = kv::ReadLevel {
            kind: kv::read_level::Kind::Eventual.into(),
            ..kv::ReadLevel::default()
        };
        let scan = kv::Scan {
            stamped: true,
            level: Some(level),
            ..scan(b"", b"", b"")
        };
        let refused = plan(&catalog, &scan).unwrap_err();
        assert_eq!(refused.reason(), "INVALID_ARGUMENT");
    }

    #[test]
    fn a_scan_of_a_view_asks_each_shard_where_the_view_holds_it() {
        let catalog = catalog();
        let nodes = [5, 6, 7, 8].map(meridian_core::ids::NodeId);
        let view = OpenView {
            id: 3,
            keyspace: KeyspaceId(1),
            pins: nodes.into(),
        };
        let of_view = kv::Scan {
            view: views::seal(&catalog, &view),
            ..scan(b"", b"", b"")
        };
        let scope = Scope::find(&catalog, "", meridian_causal::ZoneId(1), 0)
            .unwrap()
            .by(Rights::all());
        let asks = plan(&catalog, &of_view).unwrap().asks(&scope).unwrap();
        for (ask, node) in asks.iter().zip(nodes) {
            let Request::Read(read) = &ask.request else {
                panic!("{ask:?}")
            };
            assert_eq!(read.level, ReadLevel::View { id: 3, node });
        }
        assert_eq!(asks.len(), 4);
        let both = kv::Scan {
            stamped: true,
            ..of_view
        };
        assert_eq!(
            plan(&catalog, &both).unwrap_err().reason(),
            "INVALID_ARGUMENT"
        );
    }
}
