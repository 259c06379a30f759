//! Reads one page of a scan from every shard that can have its keys, and encodes the merged result.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_causal::{SiblingSet, VersionVector};
use meridian_core::api::mirror::MirrorReadInfo;
use meridian_core::api::request::{ReadLevel, ReadResult, Response, ScanFilter};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::error::EffectStatus;
use meridian_core::ids::ShardId;
use meridian_core::limits::{INDEX_FIELDS_MAX, INDEX_VALUE_BYTES_MAX, KEY_SIZE_BYTES_MAX};
use meridian_core::reads::merge_scan_pages::{ShardPage, merge_in_order};
use meridian_core::reads::skip_listed_directories;
use meridian_proto::kv::v1 as kv;
use prost::Message as _;

use super::{MergedPage, PageOptions, PageRequest, ScanPlan, ScanSource, shares};
use crate::access::Permissions;
use crate::api_error::ApiError;
use crate::convert::maps::require_whole;
use crate::convert::request_scope::RequestScope;
use crate::convert::responses::{mirror_to_wire, read_level_to_wire as level_to_wire};
use crate::convert::sessions;
use crate::limits::{SCAN_RESERVATION_BYTES, SESSION_SIZE_BYTES_MAX};
use crate::service::KvService;
use crate::service::client_api::dispatch::ResponseMode;
use crate::service::client_api::page_token::survives_alters;
use crate::service::keyspace_lookup::find_scope;
use crate::service::size_limit::{ENVELOPE_BYTES, PageBudget};

/// The responses of the shards. A shard's second response replaces its first.
#[derive(Default)]
struct ShardResults {
    pages: BTreeMap<ShardId, ShardPage>,
    range_stamps: Vec<kv::RangeStamp>,
    seen: BTreeMap<ShardId, VersionVector>,
    age_ms: Option<u64>,
}

impl ShardResults {
    fn add(
        &mut self,
        scope: &RequestScope<'_>,
        plan: &ScanPlan,
        shard: ShardId,
        response: Response,
    ) -> Result<(), ApiError> {
        let (Response::Read(read), metadata) = sessions::split_metadata(response) else {
            return Err(ApiError::unexpected_response());
        };
        if let Some(metadata) = metadata {
            self.age_ms = self
                .age_ms
                .and_then(|oldest| Some(metadata.age_ms?.max(oldest)));
            self.seen.insert(shard, metadata.seen);
        }

        let read = read.without_mirror_stamp();
        if let ReadResult::Range { end, stamp, .. } = &read {
            self.range_stamps.push(plan.range_stamp(
                shard,
                scope.log_incarnation(shard),
                end.clone(),
                *stamp,
            ));
        }
        let (ReadResult::Page { keys, more } | ReadResult::Range { keys, more, .. }) = read else {
            return Err(ApiError::unexpected_response());
        };
        self.pages.insert(shard, (keys, more));
        Ok(())
    }

    /// Returns the shards whose share of `share` keys may have been too small for the page.
    fn exhausted_shards(&self, share: usize, plan: &ScanPlan) -> Vec<u16> {
        let pages: Vec<_> = self.pages.values().collect();
        let positions = shares::exhausted_shards(&pages, share, plan.limit, plan.order);
        let shards = (0..).zip(self.pages.keys());
        shards
            .filter(|(position, _)| positions.binary_search(position).is_ok())
            .map(|(_, shard)| shard.0)
            .collect()
    }
}

impl KvService {
    /// Makes all pages of a scan read the same snapshot of a mirror, if this zone mirrors the
    /// keyspace and a mirror can serve the scan. Returns that snapshot's generation number, with
    /// the mirror's age.
    async fn pin_to_mirror(
        &self,
        scope: &RequestScope<'_>,
        plan: &mut ScanPlan,
        timeout: Duration,
    ) -> Result<Option<MirrorReadInfo>, ApiError> {
        let ScanSource::Level(level @ (ReadLevel::Eventual | ReadLevel::Bounded { .. })) =
            plan.source
        else {
            return Ok(None);
        };
        if plan.filter.lists_conflicts() || plan.selection.is_some() {
            return Ok(None);
        }

        let current = self
            .calls
            .generation_for_level(scope.keyspace, level, timeout);
        match current.await.map_err(ApiError::from_core)? {
            Some(stamp) => plan.pin_generation(scope, stamp).map(Some),
            None => Ok(None),
        }
    }

    /// Returns one page of a scan or a query.
    pub(in crate::service::client_api) async fn scan_page(
        &self,
        keyspace: &str,
        permissions: &Permissions,
        request: PageRequest,
        timeout: Duration,
        options: PageOptions,
    ) -> Result<kv::ScanResponse, ApiError> {
        let PageOptions { mode, forward, .. } = options;
        let catalog = self.calls.cluster.catalog();
        let scope = find_scope(&self.calls, &catalog, keyspace)?.with_permissions(permissions);
        let mut plan = request.into_plan(&scope)?;
        if let Some(dir_len) = options.dir_len {
            plan.filter = ScanFilter::Directories {
                prefix_len: dir_len,
            };
        }
        let requested = plan.source.read_level(ShardId(0))?;
        // The page tokens of the previous release do not say whether they are from a mirror.
        let mirror = if forward && !survives_alters(&scope) {
            None
        } else {
            match self.pin_to_mirror(&scope, &mut plan, timeout).await {
                Err(error) if forward && error.reason() == "STALE" => None,
                pinned => pinned?,
            }
        };
        plan.start_at_position();
        let merged = if plan.is_empty() {
            MergedPage::default()
        } else {
            self.read_shard_pages(&scope, &plan, options, timeout)
                .await?
        };
        Ok(kv::ScanResponse {
            entries: merged.entries,
            next_page_token: merged
                .next
                .map(|next| plan.fingerprint.seal(&plan.token_position(&scope, &next)))
                .unwrap_or_default(),
            level: Some(level_to_wire(requested)),
            served_by: (mode == ResponseMode::Unary).then(|| self.calls.cluster.local.served_by()),
            staleness_ms: mirror.map_or(merged.age_ms.unwrap_or(0), |stamp| stamp.age_ms),
            staleness_unknown: mirror.is_none() && merged.age_ms.is_none(),
            session: scope.session_after_scan(&plan.session, &merged.seen),
            stamp_ms: if mode == ResponseMode::Unary {
                scope.times.stamp_ms
            } else {
                0
            },
            range_stamps: merged.range_stamps,
            mirror: mirror.map(mirror_to_wire),
        })
    }

    async fn read_shard_pages(
        &self,
        scope: &RequestScope<'_>,
        plan: &ScanPlan,
        options: PageOptions,
        timeout: Duration,
    ) -> Result<MergedPage, ApiError> {
        let (started, buffers) = (Instant::now(), &self.client_buffers);
        let reserving = tokio::time::timeout(timeout, buffers.reserve(SCAN_RESERVATION_BYTES));
        let _space = reserving.await.map_err(|_elapsed| {
            let what = "the memory for unsent responses".to_owned();
            ApiError::from_core(meridian_core::Error::Overloaded { what })
        })?;

        let shards = plan.shards(scope.catalog.sharding(scope.keyspace));
        // A stamp covers what was read, and the same directories appear in every shard.
        let needs_full_pages =
            matches!(plan.source, ScanSource::Stamped) || options.dir_len.is_some();
        let mut limit = if needs_full_pages {
            plan.limit
        } else {
            shares::keys_per_shard(plan.limit, shards.end - shards.start)
        };
        let mut shards: Vec<u16> = shards.collect();
        let mut found = ShardResults {
            age_ms: Some(0),
            ..ShardResults::default()
        };

        while !shards.is_empty() {
            let calls = plan.shard_requests(scope, &shards, limit)?.into_iter();
            let calls = calls
                .map(|call| call.with_forwarding(options.forward))
                .collect();
            let results = self
                .calls
                .call_all(calls, timeout.saturating_sub(started.elapsed()))
                .await;
            for (shard, result) in shards.drain(..).zip(results) {
                let response = result.map_err(|error| {
                    self.operation_error(error, scope.catalog, scope.keyspace.id)
                })?;
                found.add(scope, plan, ShardId(shard), response)?;
            }

            if limit < plan.limit {
                shards = found.exhausted_shards(limit, plan);
                limit = plan.limit;
            }
        }

        let ShardResults {
            pages,
            range_stamps,
            seen,
            age_ms,
        } = found;
        let stamps: usize = range_stamps.iter().map(prost::Message::encoded_len).sum();
        let budget = PageBudget::new(
            options.size_limit,
            PAGE_OVERHEAD_BYTES
                + stamps
                + plan
                    .selection
                    .as_ref()
                    .map_or(0, |_| POSITION_OVERHEAD_BYTES),
        );
        let (mut keys, mut next) =
            merge_in_order(pages.into_values().collect(), plan.limit, plan.order);
        if matches!(plan.filter, ScanFilter::Directories { .. }) {
            skip_listed_directories(&mut keys, &mut next);
        }
        let (entries, next) = encode_entries(scope, plan, keys, next, budget)?;
        Ok(MergedPage {
            entries,
            next,
            range_stamps,
            seen: seen.into_iter().collect(),
            age_ms,
        })
    }
}

/// Encodes the keys of a merged page until the size budget is used up. Returns the entries and the
/// key at which to continue.
fn encode_entries(
    scope: &RequestScope<'_>,
    plan: &ScanPlan,
    keys: Vec<(Bytes, SiblingSet)>,
    mut next: Option<Bytes>,
    mut budget: PageBudget,
) -> Result<(Vec<kv::Entry>, Option<Bytes>), ApiError> {
    let mut entries = Vec::with_capacity(keys.len());
    let (policy, dedup) = (scope.conflict_policy(), plan.sibling_dedup());
    for (position, set) in keys {
        let key = plan.key_at(&position)?;
        if !plan.lists_large_maps {
            require_whole(&key, set.map(), EffectStatus::None)?;
        }

        let visible = match (policy, plan.filter) {
            (ConflictPolicy::Siblings, _) | (_, ScanFilter::FieldConflicts) => Cow::Borrowed(&set),
            // Skip keys without a live LWW loser; a delete that lost is not a conflict. A keys-only
            // scan cannot determine whether the values differ.
            (ConflictPolicy::Newest { .. }, ScanFilter::Conflicts)
                if set.lww_losers(plan.lww_dedup()).is_empty() =>
            {
                continue;
            }
            (ConflictPolicy::Newest { .. }, ScanFilter::Conflicts) => Cow::Borrowed(&set),
            (
                ConflictPolicy::Newest { .. },
                ScanFilter::Live | ScanFilter::LiveDescending | ScanFilter::Directories { .. },
            ) => Cow::Owned(policy.read_by(&set, plan.lww_dedup()).into_owned()),
        };
        let is_dir = set.is_empty();
        if !visible.has_live() && !is_dir {
            continue;
        }
        let entry = if plan.filter == ScanFilter::FieldConflicts {
            scope.field_conflicts_entry(key, set.map())
        } else {
            scope.scan_entry(key, &visible, dedup)
        };
        if !budget.try_add(entry.encoded_len()) {
            // The page is full, so the next page starts at the first key that did not fit.
            next = Some(plan.order.bound_at(&position));
            break;
        }
        entries.push(entry);
    }
    Ok((entries, next))
}

/// Space that a response needs in addition to its entries: a page token that contains a key, a
/// session token, and the identity of the serving node.
const PAGE_OVERHEAD_BYTES: usize = SESSION_SIZE_BYTES_MAX + 2 * KEY_SIZE_BYTES_MAX + ENVELOPE_BYTES;

/// The size of the escaped tag and term in the page token of a query.
const POSITION_OVERHEAD_BYTES: usize =
    2 * (KEY_SIZE_BYTES_MAX + INDEX_FIELDS_MAX * (INDEX_VALUE_BYTES_MAX + 1));
