//! Page tokens of scans.
//!
//! A token is opaque and authenticated. It is valid only for the range and options of the scan that
//! issued it, so that a client cannot skip a page by using the wrong token. Its position is a key, so
//! it stays valid when a split or an alter replaces the keyspace.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::api::index_query::IndexSelection;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::reads::merge_scan_pages::ScanOrder;
use meridian_proto::kv::v1 as kv;

use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::convert::responses::read_level_to_wire;

const TOKEN_VERSION: u8 = 1;
const MAC_BYTES: usize = 16;
const DOMAIN: &[u8] = b"meridian page token";

/// Returns whether tokens name the keyspace's lineage. Until the upgrade is finished, the next page may be read by a
/// node of the previous release.
pub(in crate::service) fn survives_alters(scope: &RequestScope<'_>) -> bool {
    scope.catalog.level >= FeatureLevel::SAFE_DEFAULTS
}

/// A keyed hash of all parameters of a scan except its position. It authenticates the scan's page
/// tokens.
#[derive(Clone, Debug)]
pub(in crate::service) struct ScanFingerprint(blake3::Hasher);

impl ScanFingerprint {
    pub(in crate::service) fn new(scope: &RequestScope<'_>, scan: &kv::Scan) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(&scope.catalog.token_key);
        hasher.update(DOMAIN);
        hasher.update(&scope.catalog.cluster_id.to_be_bytes());
        let keyspace = if survives_alters(scope) {
            scope.keyspace.lineage
        } else {
            scope.keyspace.id
        };
        hasher.update(&keyspace.0.to_be_bytes());
        for part in [&scan.prefix, &scan.from, &scan.to] {
            hasher.update(&part.len().saturating_as::<u64>().to_be_bytes());
            hasher.update(part);
        }
        hasher.update(&[u8::from(scan.keys_only), u8::from(scan.conflicts_only)]);
        if scan.stamped {
            hasher.update(b"stamped");
        }
        hasher.update(&scan.view);
        if !survives_alters(scope) {
            // Only the read level shows whether such a token has the generation of a mirror.
            let level = scope.resolve_read_level(scan.level, scan.stamped);
            let kind = level.map_or(-1, |level| read_level_to_wire(level).kind);
            hasher.update(&kind.to_be_bytes());
        }
        Self(hasher)
    }

    /// Makes the tokens of the two orders differ.
    pub(in crate::service) fn in_order(mut self, order: ScanOrder) -> Self {
        if order == ScanOrder::Descending {
            self.0.update(b"descending");
        }
        self
    }

    /// Makes the tokens valid only for the query that has `selection`. Its tag is part of the scan's prefix.
    pub(in crate::service) fn of_selection(mut self, selection: Option<&IndexSelection>) -> Self {
        if let Some(IndexSelection { index, terms, .. }) = selection {
            self.0.update(b"index");
            self.0.update(&index.id.0.to_be_bytes());
            self.0
                .update(&terms.0.len().saturating_as::<u64>().to_be_bytes());
            self.0.update(&terms.0);
            self.0.update(&terms.1);
        }
        self
    }

    fn mac(&self, position: &[u8]) -> [u8; MAC_BYTES] {
        let mut hasher = self.0.clone();
        hasher.update(position);
        let mut mac = [0; MAC_BYTES];
        hasher.finalize_xof().fill(&mut mac);
        mac
    }

    pub(in crate::service) fn seal(&self, position: &[u8]) -> Bytes {
        let mut token = vec![TOKEN_VERSION];
        token.extend_from_slice(&self.mac(position));
        token.extend_from_slice(position);
        token.into()
    }

    pub(in crate::service) fn open(&self, token: &Bytes) -> Result<Bytes, ApiError> {
        let bad_token = || {
            ApiError::invalid(
                "BAD_PAGE_TOKEN",
                "the page token was not issued for this scan",
            )
        };
        let (version, rest) = token.split_first().ok_or_else(bad_token)?;
        let (mac, position) = rest
            .split_first_chunk::<MAC_BYTES>()
            .ok_or_else(bad_token)?;
        // Compare the hashes of the two MACs, because `blake3::Hash` compares in constant time.
        let is_authentic = blake3::hash(mac) == blake3::hash(&self.mac(position));
        if *version == TOKEN_VERSION && is_authentic {
            Ok(token.slice_ref(position))
        } else {
            Err(bad_token())
        }
    }
}
