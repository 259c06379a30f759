//! Lists the leases that are held.

use std::time::Duration;

use bytes::Bytes;
use meridian_proto::admin::v1 as wire;

use super::{LeaseRef, LeaseShown};
use crate::calls::client::Client;
use crate::values::error::Error;

impl Client {
    /// Returns the held leases whose names start with `prefix`, in order. The list is not a snapshot. In an `async`
    /// keyspace, it has the leases of the client's zone.
    pub async fn lease_list(&self, prefix: impl Into<Bytes>) -> Result<Vec<LeaseShown>, Error> {
        let (keyspace, prefix) = (self.keyspace_name().to_owned(), prefix.into());
        let mut request = wire::LeasesRequest {
            keyspace,
            prefix,
            from: Bytes::new(),
        };

        let mut all = Vec::new();
        loop {
            let page = self.lease_page(&request).await?;
            all.extend(page.leases.into_iter().map(|held| LeaseShown {
                lease: LeaseRef {
                    name: held.name,
                    token: held.token,
                },
                ttl: Duration::from_millis(held.ttl_ms),
                acquired_at_ms: held.acquired_at_ms,
            }));
            match page.next {
                Some(next) => request.from = next,
                None => return Ok(all),
            }
        }
    }

    /// Reads a page from the first node that responds, of those that may serve a lease request.
    async fn lease_page(
        &self,
        request: &wire::LeasesRequest,
    ) -> Result<wire::LeasesResponse, Error> {
        let (routes, nodes) = (self.inner().routes(), self.admin().nodes());
        self.inner().check_route(&routes, &request.keyspace)?;
        let candidates = routes.candidates(&request.keyspace, None, &self.inner().sync_scope(), 0);

        let mut result = Err(Error::no_node_in(routes.zone_for(&request.keyspace)));
        for node in candidates
            .iter()
            .filter_map(|wanted| nodes.iter().find(|node| node.node == wanted.name))
        {
            result = node.leases(request.clone()).await;
            if !result.as_ref().is_err_and(Error::is_retryable) {
                break;
            }
        }
        result
    }
}
