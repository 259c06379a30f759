//! The request for one page of keys.

use meridian_core::reads::merge_scan_pages::ScanOrder;
use meridian_proto::kv::v1 as kv;

use super::ScanPlan;
use crate::api_error::ApiError;
use crate::convert::indexes::selection_from_wire;
use crate::convert::request_scope::RequestScope;

pub(in crate::service) enum PageRequest {
    Scan(kv::Scan, ScanOrder),
    Query(kv::Query),
}

impl PageRequest {
    /// Validates and authorizes the request.
    pub(super) fn into_plan(self, scope: &RequestScope<'_>) -> Result<ScanPlan, ApiError> {
        let query = match self {
            Self::Scan(scan, order) => return ScanPlan::new(scope, &scan, order, None),
            Self::Query(query) => query,
        };
        let selection = selection_from_wire(scope, &query)?;

        // Page tokens are not encrypted, so the caller must be allowed to read every key that the query can examine.
        let scan = kv::Scan {
            prefix: selection.key_range().0.into(),
            limit: query.limit,
            keys_only: query.keys_only,
            level: query.level,
            page_token: query.page_token,
            session: query.session,
            view: query.view,
            large_maps: query.large_maps,
            ..kv::Scan::default()
        };
        let order = if query.descending {
            ScanOrder::Descending
        } else {
            ScanOrder::Ascending
        };
        ScanPlan::new(scope, &scan, order, Some(selection))
    }
}
