//! Range scans. Each shard is read for one page from the same start key, the pages are merged, and
//! a page token records where to continue. A query of a secondary index is a scan of positions instead of keys.
//!
//! A page token is opaque and authenticated. It contains a key, and is valid only for the range and
//! options of the scan that issued it, so that a client cannot skip a page by using the wrong
//! token.

mod page_request;
mod pages;
mod shares;

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use meridian_causal::{Incarnation, SiblingDedup, VersionVector};
use meridian_core::api::index_query::{IndexQuery, IndexSelection};
use meridian_core::api::mirror::MirrorReadInfo;
use meridian_core::api::request::{Query, Read, ReadLevel, ScanFilter};
use meridian_core::api::transaction::ViewHandle;
use meridian_core::catalog::Sharding;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::users::Permission;
use meridian_core::config::IndexBugs;
use meridian_core::ids::ShardId;
use meridian_core::indexes::position::Position;
use meridian_core::limits::{RANGE_KEYS_MAX, SCAN_KEYS_MAX};
use meridian_core::reads::merge_scan_pages::ScanOrder;
use meridian_proto::kv::v1 as kv;

use super::dispatch::ResponseMode;
use super::page_token::{ScanFingerprint, survives_alters};
use crate::access::{Authorized, ProtectedResource};
use crate::api_error::ApiError;
use crate::convert::operations::check_stamped;
use crate::convert::request_scope::RequestScope;
use crate::convert::transactions::version_stamps;
use crate::convert::view_tokens;
use crate::core_client::CoreCall;
use crate::limits::SCAN_LIMIT_DEFAULT;
use crate::usage::RequestKind;

pub(in crate::service) use page_request::PageRequest;

/// Options of a scan that depend on the caller rather than on the scan request.
#[derive(Clone, Copy, Debug)]
pub(in crate::service) struct PageOptions {
    pub(in crate::service) mode: ResponseMode,
    /// Whether the scan may be forwarded to the home zone if this zone has only a mirror of the
    /// keyspace.
    pub(in crate::service) forward: bool,
    /// The size in bytes of the largest response that the caller accepts.
    pub(in crate::service) size_limit: usize,
    /// If set, keys are grouped like a directory listing, with `/` and `:` as separators, below a
    /// key prefix of this many bytes. Each subdirectory is returned as one entry without values.
    pub(super) dir_len: Option<usize>,
}

/// A validated and authorized scan.
#[derive(Debug)]
struct ScanPlan {
    /// The position in the page token, until `start_at_position` has made it a bound of the range.
    position: Option<Bytes>,
    /// The generation of the mirror that the earlier pages have read.
    generation: Option<u64>,
    order: ScanOrder,
    from: Bytes,
    to: Option<Bytes>,
    limit: usize,
    /// In a query, the entries to read. `from` and `to` are then positions of the index.
    selection: Option<IndexSelection>,
    source: ScanSource,
    filter: ScanFilter,
    keys_only: bool,
    /// Whether a map that is too large for one value is listed without its fields.
    lists_large_maps: bool,
    session: Bytes,
    /// The read level (required consistency) as the request specified it, before any default is
    /// applied.
    level: Option<kv::ReadLevel>,
    /// A hash of the scan's range and options, which makes its page tokens valid only for this
    /// scan.
    fingerprint: ScanFingerprint,
    /// Proof that the caller may read the entire range. The permission is checked again for every
    /// page.
    authorized: Authorized,
}

/// Which state of the shards a scan reads: the current one, or a snapshot.
#[derive(Clone, Debug)]
enum ScanSource {
    /// The current state of the shards, read with this consistency level.
    Level(ReadLevel),
    /// The current state of the shards, together with stamps: tokens with which a transaction later
    /// checks that the scanned range has not changed.
    Stamped,
    /// A view that the client opened earlier.
    View(ViewHandle),
}

impl ScanSource {
    fn new(scope: &RequestScope<'_>, scan: &kv::Scan) -> Result<Self, ApiError> {
        if !scan.view.is_empty() {
            let view = scope.open_view_token(&scan.view)?;
            check_stamped(
                scan.stamped,
                view_tokens::read_level_for(&view, ShardId(0))?,
            )?;
            return Ok(Self::View(view));
        }
        let level = scope.resolve_read_level(scan.level, scan.stamped)?;
        check_stamped(scan.stamped, level)?;
        if !scan.stamped {
            return Ok(Self::Level(level));
        }
        if scan.keys_only || scan.conflicts_only {
            let message = "a scan that requests version stamps for a transaction (`stamped`) cannot also set `keys_only` \
                           or `conflicts_only`";
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        Ok(Self::Stamped)
    }

    fn read_level(&self, shard: ShardId) -> Result<ReadLevel, ApiError> {
        match self {
            Self::Level(level) => Ok(*level),
            Self::Stamped => Ok(ReadLevel::Linearizable),
            Self::View(view) => view_tokens::read_level_for(view, shard),
        }
    }
}

/// The merged result of reading one page from every shard.
#[derive(Debug, Default)]
struct MergedPage {
    entries: Vec<kv::Entry>,
    next: Option<Bytes>,
    range_stamps: Vec<kv::RangeStamp>,
    /// For each shard, the version vector of the writes that its replica had received, if the read
    /// requested it. Used to update the client's session token.
    seen: Vec<(ShardId, VersionVector)>,
    /// The staleness of the most stale replica that was read, or `None` if it is unknown.
    age_ms: Option<u64>,
}

impl ScanPlan {
    fn new(
        scope: &RequestScope<'_>,
        scan: &kv::Scan,
        order: ScanOrder,
        selection: Option<IndexSelection>,
    ) -> Result<Self, ApiError> {
        let filter = filter_of(scan, order, scope.catalog.level)?;
        let fingerprint = ScanFingerprint::new(scope, scan)
            .in_order(order)
            .of_selection(selection.as_ref());
        let start = scan.from.clone().max(scan.prefix.clone());
        let to = range_end(&scan.prefix, &scan.to);
        let range = ProtectedResource::Range(scope.keyspace, (&start, to.as_deref()));
        let authorized = scope.permissions.authorize(Permission::Read, range)?;
        let token = Some(&scan.page_token).filter(|token| !token.is_empty());
        let position = token.map(|token| fingerprint.open(token)).transpose()?;
        let requested = if scan.limit == 0 {
            SCAN_LIMIT_DEFAULT
        } else {
            scan.limit
        };
        let (from, to) = if selection.is_some() {
            (Bytes::new(), None)
        } else {
            (start, to)
        };
        let mut plan = Self {
            generation: None,
            position,
            order,
            from,
            to,
            selection,
            limit: usize::try_from(requested)
                .unwrap_or(SCAN_KEYS_MAX)
                .min(SCAN_KEYS_MAX),
            source: ScanSource::new(scope, scan)?,
            session: scan.session.clone(),
            level: scan.level.filter(|_| scan.view.is_empty()),
            filter,
            keys_only: scan.keys_only,
            lists_large_maps: scan.large_maps,
            fingerprint,
            authorized,
        };
        plan.take_generation(scope);
        Ok(plan)
    }

    /// Narrows the range to the keys that earlier pages have not covered.
    fn start_at_position(&mut self) {
        match (self.position.take(), self.order) {
            (Some(from), ScanOrder::Ascending) => self.from = from,
            (Some(to), ScanOrder::Descending) => self.to = Some(to),
            (None, _) => {}
        }
    }

    fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }

    fn shard_requests(
        &self,
        scope: &RequestScope<'_>,
        shards: &[u16],
        limit: usize,
    ) -> Result<Vec<CoreCall>, ApiError> {
        let keyspace = scope.keyspace.id;
        let call = |shard| {
            let shard = ShardId(shard);
            let (requested, level) = (self.level.as_ref(), self.source.read_level(shard)?);
            Ok(CoreCall {
                kind: RequestKind::Scan,
                keyspace,
                shard,
                request: Read {
                    keyspace,
                    level,
                    query: self.query(shard, limit, scope.conflict_policy()),
                    session: scope.session_for_read(&self.session, requested, level, shard)?,
                }
                .into(),
                authorized: self.authorized,
            })
        };
        shards.iter().copied().map(call).collect()
    }

    /// Returns the shards that can have the scan's keys.
    fn shards(&self, sharding: Sharding) -> Range<u16> {
        match self.selection.as_ref().map(IndexSelection::key_range) {
            Some((from, to)) => sharding.shards_of_range(&from, to.as_deref()),
            None => sharding.shards_of_range(&self.from, self.to.as_deref()),
        }
    }

    /// Returns the key that a page lists at `position`.
    fn key_at(&self, position: &Bytes) -> Result<Bytes, ApiError> {
        let Some(selection) = &self.selection else {
            return Ok(position.clone());
        };
        let parts = Position::parse(&selection.index.definition, position);
        Ok(position.slice_ref(parts.map_err(ApiError::from_core)?.key))
    }

    fn query(&self, shard: ShardId, limit: usize, conflicts: ConflictPolicy) -> Query {
        let (from, to) = (self.from.clone(), self.to.clone());
        if let Some(selection) = self.selection.clone() {
            return Query::Index(Box::new(IndexQuery {
                shard,
                selection,
                from,
                to,
                limit,
                is_descending: self.order == ScanOrder::Descending,
                keys_only: self.keys_only,
                conflicts,
                bugs: IndexBugs::default(),
            }));
        }

        match self.source {
            ScanSource::Stamped => Query::Range {
                shard,
                from,
                to,
                limit: limit.min(RANGE_KEYS_MAX),
            },
            ScanSource::Level(_) | ScanSource::View(_) => Query::Scan {
                shard,
                from,
                to,
                limit,
                filter: self.filter,
                keys_only: self.keys_only,
            },
        }
    }

    /// Builds the token with which a transaction later checks that the keys scanned in `shard`,
    /// from the start of the page to `end`, have not changed.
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
            stamp: version_stamps::range_to_wire(stamp, log),
        }
    }
}

impl ScanPlan {
    /// Returns the rule by which duplicate siblings are reported as one version. Siblings are
    /// normally compared by content. A keys-only scan has no values, so it can only check whether
    /// they came from the same operation.
    const fn sibling_dedup(&self) -> SiblingDedup {
        if self.keys_only {
            SiblingDedup::Operation
        } else {
            SiblingDedup::Content
        }
    }

    /// Returns the rule by which duplicate siblings count as one version in a last-writer-wins
    /// keyspace: equal values, or the same originating operation if the scan reads only keys.
    const fn lww_dedup(&self) -> SiblingDedup {
        if self.keys_only {
            SiblingDedup::Operation
        } else {
            SiblingDedup::Value
        }
    }

    /// Returns the position to store in a page token: the next key, preceded by the id of the keyspace and the
    /// generation of its mirror, or 0. A token of the previous release has only the generation, if there is one.
    fn token_position(&self, scope: &RequestScope<'_>, next: &[u8]) -> Vec<u8> {
        let generation = match self.source {
            ScanSource::Level(ReadLevel::Mirror { generation }) => Some(generation.to_be_bytes()),
            ScanSource::Level(_) | ScanSource::Stamped | ScanSource::View(_) => None,
        };
        if survives_alters(scope) {
            let keyspace = scope.keyspace.id.0.to_be_bytes();
            return [&keyspace[..], &generation.unwrap_or_default(), next].concat();
        }
        [generation.as_slice().as_flattened(), next].concat()
    }

    /// Removes the keyspace and the generation from the position. The generations of a keyspace that has been
    /// replaced are gone, so the scan then continues on the current data.
    fn take_generation(&mut self, scope: &RequestScope<'_>) {
        let Some(position) = self.position.as_mut().filter(|_| survives_alters(scope)) else {
            return;
        };
        let (keyspace, generation) = (position.try_get_u32(), position.try_get_u64());
        let is_current = keyspace.is_ok_and(|id| id == scope.keyspace.id.0);
        self.generation = generation.ok().filter(|number| is_current && *number > 0);
    }

    /// Makes all pages of a scan read the same generation of a mirror: the current one on the first
    /// page, and the one in the page token afterwards.
    fn pin_generation(
        &mut self,
        scope: &RequestScope<'_>,
        stamp: MirrorReadInfo,
    ) -> Result<MirrorReadInfo, ApiError> {
        let mut pinned = stamp;
        pinned.generation = self.generation.unwrap_or(stamp.generation);
        if let Some(position) = self.position.as_mut().filter(|_| !survives_alters(scope)) {
            let (generation, key) = position.split_first_chunk::<8>().ok_or_else(|| {
                let message = "invalid page token: this scan reads from a mirror, but the token did not come from \
                    a scan of a mirror; restart the scan without a page token";
                ApiError::invalid("BAD_PAGE_TOKEN", message)
            })?;
            pinned.generation = u64::from_be_bytes(*generation);
            *position = position.slice_ref(key);
        }
        self.source = ScanSource::Level(ReadLevel::Mirror {
            generation: pinned.generation,
        });
        Ok(pinned)
    }
}

fn filter_of(
    scan: &kv::Scan,
    order: ScanOrder,
    level: FeatureLevel,
) -> Result<ScanFilter, ApiError> {
    // At an earlier level, the flag is ignored, as it is by the nodes of that release.
    let lists_fields = scan.field_conflicts && level >= FeatureLevel::SAFE_DEFAULTS;
    match order {
        _ if scan.field_conflicts && !scan.conflicts_only => {
            let message = "a scan that sets `field_conflicts` must also set `conflicts_only`";
            Err(ApiError::invalid("INVALID_ARGUMENT", message))
        }
        ScanOrder::Ascending if lists_fields => Ok(ScanFilter::FieldConflicts),
        ScanOrder::Ascending if scan.conflicts_only => Ok(ScanFilter::Conflicts),
        ScanOrder::Ascending => Ok(ScanFilter::Live),
        ScanOrder::Descending if scan.conflicts_only || scan.stamped => {
            let message = "a descending scan cannot set `conflicts_only` or `stamped`; in a transaction, use it to find the first \
                           key, and then scan from there in ascending order";
            Err(ApiError::invalid("INVALID_ARGUMENT", message))
        }
        ScanOrder::Descending => Ok(ScanFilter::LiveDescending),
    }
}

/// Returns the exclusive end of a scan: `to` or the end of the `prefix` range, whichever comes
/// first. `None` means that the scan is unbounded.
pub(in crate::service) fn range_end(prefix: &[u8], to: &Bytes) -> Option<Bytes> {
    let requested = (!to.is_empty()).then(|| to.clone());
    match (prefix_end(prefix), requested) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Permissions;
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

    fn plan(catalog: &Catalog, scan: &kv::Scan) -> Result<ScanPlan, ApiError> {
        let scope = RequestScope::find(catalog, "", meridian_causal::ZoneId(1), 0).unwrap();
        let mut plan = ScanPlan::new(
            &scope.with_permissions(Permissions::all()),
            scan,
            ScanOrder::Ascending,
            None,
        )?;
        plan.start_at_position();
        Ok(plan)
    }

    #[test]
    fn scan_covers_the_intersection_of_prefix_and_range() {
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
    fn page_token_survives_an_alter_but_not_a_new_keyspace_of_that_name() {
        let catalog_with = |id, lineage| {
            let mut keyspace = Keyspace::new(KeyspaceId(id), "default", 8, Policy::default());
            keyspace.lineage = KeyspaceId(lineage);
            Catalog {
                level: meridian_core::catalog::feature_level::FeatureLevel::NEWEST,
                keyspaces: [(keyspace.id, keyspace)].into(),
                ..catalog()
            }
        };
        let original = catalog_with(1, 1);
        let scope = RequestScope::find(&original, "", meridian_causal::ZoneId(1), 0).unwrap();
        let first = plan(&original, &scan(b"ab", b"", b"")).unwrap();
        let next = kv::Scan {
            page_token: first
                .fingerprint
                .seal(&first.token_position(&scope, b"abc")),
            ..scan(b"ab", b"", b"")
        };

        assert_eq!(plan(&catalog_with(2, 1), &next).unwrap().from, "abc");
        assert_eq!(
            plan(&catalog_with(2, 2), &next).unwrap_err().reason(),
            "BAD_PAGE_TOKEN"
        );
    }

    #[test]
    fn page_token_is_valid_only_for_its_own_scan() {
        let catalog = catalog();
        let is_first = plan(&catalog, &scan(b"ab", b"", b"")).unwrap();
        let token = is_first.fingerprint.seal(b"abc");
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
    fn stamped_scan_must_be_linearizable_and_unfiltered() {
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
        assert!(matches!(
            good.query(ShardId(1), 1, ConflictPolicy::Siblings),
            Query::Range { .. }
        ));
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
        let error = plan(&catalog, &scan).unwrap_err();
        assert_eq!(error.reason(), "INVALID_ARGUMENT");
    }

    #[test]
    fn view_scan_reads_each_shard_on_the_node_that_pins_it() {
        let catalog = catalog();
        let nodes = [5, 6, 7, 8].map(meridian_core::ids::NodeId);
        let view = ViewHandle {
            id: 3,
            keyspace: KeyspaceId(1),
            pins: nodes.into(),
        };
        let view_scan = kv::Scan {
            view: view_tokens::seal(&catalog, &view),
            ..scan(b"", b"", b"")
        };
        let scope = RequestScope::find(&catalog, "", meridian_causal::ZoneId(1), 0)
            .unwrap()
            .with_permissions(Permissions::all());
        let requests = plan(&catalog, &view_scan)
            .unwrap()
            .shard_requests(&scope, &[0, 1, 2, 3], 1)
            .unwrap();
        for (call, node) in requests.iter().zip(nodes) {
            let Some(read) = call.request.body.as_read() else {
                panic!("{call:?}")
            };
            assert_eq!(read.level, ReadLevel::View { id: 3, node });
        }
        assert_eq!(requests.len(), 4);
        let both = kv::Scan {
            stamped: true,
            ..view_scan
        };
        assert_eq!(
            plan(&catalog, &both).unwrap_err().reason(),
            "INVALID_ARGUMENT"
        );
    }
}
