//! Topology discovery: which endpoints are contacted, in which order, and for how long.
//!
//! Invariant: a client without a configured zone chooses the same zone every time, unless that
//! zone's endpoints are down. Machine load must not affect the choice. The nearest endpoint is
//! therefore the one that accepts a TCP connection first: load delays a node's responses, but not
//! the kernel's TCP handshake.

use std::net::SocketAddr;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use meridian_proto::admin::v1 as wire;
use meridian_tls::resolve;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::endpoints::Endpoints;
use crate::connection::node_address::{CONNECT_TIME_MAX, NodeAddress};
use crate::connection::server_identity::ServerIdentity;
use crate::node_admin::NodeAdmin;
use crate::reason;
use crate::retries::retry::backoff;
use crate::routing::link_pool::LinkPool;
use crate::routing::routes::is_witness;
use crate::values::error::Error;

/// How long to wait for a topology response before also asking the next address, if a response from
/// any node is sufficient.
const STAGGER_DELAY: Duration = Duration::from_millis(15);

/// How long to wait for a topology response before also asking the next address, if the responding
/// node's zone will become the client's zone.
const ZONE_STAGGER_DELAY: Duration = Duration::from_secs(1);

/// Endpoints that accept a connection within this time of each other count as equally near.
const LATENCY_TOLERANCE: Duration = Duration::from_millis(15);

/// How long the other endpoints' names may take to resolve after the first one.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

/// Requests the topology from the known nodes and the endpoints, trying each at most once.
pub(crate) async fn discover(
    endpoints: &Endpoints,
    known: &[NodeAddress],
    links: &LinkPool,
    time_limit: Duration,
) -> Result<wire::TopologyResponse, Error> {
    let mut addresses = [known, endpoints.addresses()].concat();
    addresses.dedup();
    let request = StaggeredRequest {
        links,
        deadline: Instant::now() + time_limit,
        stagger_delay: STAGGER_DELAY,
    };
    let topology = request.run(&addresses, false).await?;
    Ok(endpoints.apply_overrides(topology))
}

/// Requests the topology from the endpoints until one responds or `time_limit` elapses. From then
/// on, the client accepts only nodes of the responding node's cluster.
///
/// `selects_zone` is true if the responding node's zone will become the client's zone.
pub(crate) async fn discover_initial(
    endpoints: &Endpoints,
    links: &LinkPool,
    time_limit: Duration,
    selects_zone: bool,
) -> Result<wire::TopologyResponse, Error> {
    let deadline = Instant::now() + time_limit;
    let mut addresses = endpoints.addresses().to_vec();
    let mut stagger_delay = STAGGER_DELAY;
    if selects_zone && addresses.len() > 1 {
        stagger_delay = ZONE_STAGGER_DELAY;
        let nearest = timeout(time_limit, find_nearest(&addresses)).await;
        let nearest = nearest.ok().flatten().map(|index| addresses.remove(index));
        addresses.splice(0..0, nearest);
    }
    let request = StaggeredRequest {
        links,
        deadline,
        stagger_delay,
    };
    let topology = endpoints.apply_overrides(request.run(&addresses, true).await?);
    links.pin_cluster(ServerIdentity::from_topology(&topology));
    if selects_zone && is_witness(&topology, &topology.zone) {
        let data_zone_topology = fetch_data_zone_topology(endpoints, &topology, request).await;
        // Fall back to the witness if all data zones are down. Operators still need a client to
        // view the status and to retire a zone.
        return Ok(data_zone_topology.unwrap_or(topology));
    }
    Ok(topology)
}

/// Requests the topology from the nearest node that serves keys, and so is not in a
/// witness zone. Among equally near nodes, configured endpoints are preferred, in the order in
/// which they were given.
async fn fetch_data_zone_topology(
    endpoints: &Endpoints,
    witness_topology: &wire::TopologyResponse,
    request: StaggeredRequest<'_>,
) -> Option<wire::TopologyResponse> {
    let nodes = witness_topology.nodes.iter();
    let nodes = nodes.filter(|node| !is_witness(witness_topology, &node.zone));
    let mut addresses: Vec<NodeAddress> = nodes
        .map(|node| NodeAddress::named(&node.name, &node.addr))
        .collect();
    addresses.sort_by_key(|address| {
        let mut given = endpoints.addresses().iter();
        given
            .position(|given| given.addr == address.addr)
            .unwrap_or(usize::MAX)
    });
    let nearest = tokio::time::timeout_at(request.deadline, find_nearest(&addresses))
        .await
        .ok()??;
    addresses.get_mut(..=nearest)?.rotate_right(1);
    let request = StaggeredRequest {
        stagger_delay: ZONE_STAGGER_DELAY,
        ..request
    };
    match request.run(&addresses, false).await {
        Ok(topology) => Some(endpoints.apply_overrides(topology)),
        Err(error) => {
            tracing::debug!(%error, "no node that stores data responded; using the cluster topology reported by a witness");
            None
        }
    }
}

/// Returns the index of the address that accepts a TCP connection first. Among equally near
/// addresses, the lowest index wins.
async fn find_nearest(addresses: &[NodeAddress]) -> Option<usize> {
    // Resolve all host names first, because DNS latency is unrelated to the distance to a node.
    let connecting = resolve_all(addresses).await.into_iter();
    let connecting = connecting.map(|(index, addrs)| async move {
        let connected = TcpStream::connect(addrs.as_slice()).await;
        connected.ok().map(|_stream| index)
    });
    let connecting: FuturesUnordered<_> = connecting.collect();
    let mut connected = connecting.filter_map(std::future::ready);
    let first = timeout(CONNECT_TIME_MAX, connected.next()).await;
    let mut nearest = first.ok()??;
    let others = async {
        while nearest > 0
            && let Some(index) = connected.next().await
        {
            nearest = nearest.min(index);
        }
    };
    // A timeout is the expected outcome here, not an error.
    drop(timeout(LATENCY_TOLERANCE, others).await);
    Some(nearest)
}

/// Returns the socket addresses of those of `addresses` that resolve, each with its index.
async fn resolve_all(addresses: &[NodeAddress]) -> Vec<(usize, Vec<SocketAddr>)> {
    let lookups = addresses
        .iter()
        .enumerate()
        .map(|(index, address)| async move {
            let (host, port) = address.addr.rsplit_once(':')?;
            let port = port.parse().ok()?;
            let found = resolve(host).await.ok()?.into_iter();
            Some((index, found.map(|ip| SocketAddr::new(ip, port)).collect()))
        });
    let lookups: FuturesUnordered<_> = lookups.collect();
    let mut lookups = lookups.filter_map(std::future::ready);

    let mut resolved = Vec::from_iter(lookups.next().await);
    let others = lookups.take_until(sleep(LOOKUP_TIME_MAX));
    resolved.extend(others.collect::<Vec<_>>().await);
    resolved.sort_unstable();
    resolved
}

/// A topology request that is sent to several addresses at staggered times.
struct StaggeredRequest<'a> {
    links: &'a LinkPool,
    deadline: Instant,
    /// Delay between the first attempts at two consecutive addresses.
    stagger_delay: Duration,
}

/// The result of one attempt to fetch the cluster topology from one address.
struct TopologyAttempt<'p> {
    address: &'p NodeAddress,
    attempt: u32,
    result: Result<wire::TopologyResponse, Error>,
}

impl StaggeredRequest<'_> {
    /// Requests the topology from `addresses` in order, and returns the first successful response.
    /// The next address is tried when an attempt fails or `stagger_delay` has elapsed.
    ///
    /// If `should_retry` is true, failed addresses are retried until the deadline, or until any
    /// address returns a permanent error.
    async fn run(
        &self,
        addresses: &[NodeAddress],
        mut should_retry: bool,
    ) -> Result<wire::TopologyResponse, Error> {
        let mut untried = addresses.iter();
        let mut in_flight = FuturesUnordered::new();
        let mut best_error =
            Error::invalid("no endpoint given: specify the HOST:PORT of at least one node");
        loop {
            in_flight.extend(
                untried
                    .next()
                    .map(|address| self.try_address(address, 1, Duration::ZERO)),
            );
            let finished = if untried.len() == 0 {
                in_flight.next().await
            } else if let Ok(finished) = timeout(self.stagger_delay, in_flight.next()).await {
                finished
            } else {
                continue;
            };
            let Some(finished) = finished else {
                return Err(best_error);
            };
            let error = match finished.result {
                Ok(topology) => return Ok(topology),
                Err(error) => error,
            };
            should_retry &= error.is_transient();
            let wait = backoff(finished.attempt, rand::random());
            if should_retry && Instant::now() + wait < self.deadline {
                in_flight.push(self.try_address(finished.address, finished.attempt + 1, wait));
            }
            best_error = more_informative_error(best_error, error, finished.attempt);
        }
    }

    async fn try_address<'p>(
        &self,
        address: &'p NodeAddress,
        attempt: u32,
        wait: Duration,
    ) -> TopologyAttempt<'p> {
        sleep(wait).await;
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        let result = match NodeAdmin::from_address(address, self.links, remaining) {
            Ok(node) => fetch_topology(&node)
                .await
                .and_then(|topology| check_name(address, topology)),
            Err(error) => Err(error),
        };
        TopologyAttempt {
            address,
            attempt,
            result,
        }
    }
}

/// Checks that the responding node has the name given in a `NODE=HOST:PORT` endpoint. The gRPC
/// channels perform this check themselves only after the first topology response has identified the
/// cluster.
fn check_name(
    address: &NodeAddress,
    topology: wire::TopologyResponse,
) -> Result<wire::TopologyResponse, Error> {
    let expected = ServerIdentity {
        node: address.node.clone().unwrap_or_default(),
        ..ServerIdentity::default()
    };
    match expected.check(&ServerIdentity::from_topology(&topology)) {
        Ok(()) => Ok(topology),
        Err(mismatch) => Err(Error::unreachable(format!(
            "cannot reach {}: {mismatch}",
            address.addr
        ))),
    }
}

/// Requests a node's topology. If the node has not joined a cluster yet, returns `NOT_ADMITTED`
/// with the reason from its status.
async fn fetch_topology(node: &NodeAdmin) -> Result<wire::TopologyResponse, Error> {
    let topology = node.topology(wire::TopologyRequest {}).await?;
    if !topology.zones.is_empty() {
        return Ok(topology);
    }
    let status = node.status(wire::StatusRequest {}).await?;
    let (name, addr) = (status.node, &node.addr);
    Err(Error::not_admitted(format!(
        "node {name} at {addr}: {}",
        status.reason
    )))
}

/// Returns the more informative of two errors. A permanent error ranks highest, then any other
/// response from a node, then a connection failure. `attempt` counts from 1 at `error`'s address.
fn more_informative_error(best_error: Error, error: Error, attempt: u32) -> Error {
    // A retry may start just before the deadline, so its timeout says nothing about the node.
    if attempt > 1 && error.reason() == reason::DEADLINE_EXCEEDED {
        return best_error;
    }

    let rank = |error: &Error| match error.reason() {
        reason::INVALID_ARGUMENT => 0,
        _ if !error.is_transient() => 3,
        reason::UNREACHABLE | reason::DEADLINE_EXCEEDED => 1,
        _ => 2,
    };
    if rank(&error) >= rank(&best_error) {
        error
    } else {
        best_error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timed_out() -> Error {
        Error::outcome_unknown("timed out").without_effect()
    }

    #[test]
    fn timeout_of_a_retry_does_not_hide_a_refused_connection() {
        let error = more_informative_error(Error::unreachable("refused"), timed_out(), 2);
        assert_eq!(error.reason(), reason::UNREACHABLE);
    }

    #[test]
    fn timeout_of_a_first_attempt_is_reported() {
        let error = more_informative_error(Error::invalid("no endpoint"), timed_out(), 1);
        assert_eq!(error.reason(), reason::DEADLINE_EXCEEDED);
    }

    #[test]
    fn response_to_a_retry_replaces_a_refused_connection() {
        let response = Error::not_admitted("joining".to_owned());
        let error = more_informative_error(Error::unreachable("refused"), response, 2);
        assert_eq!(error.reason(), reason::NOT_ADMITTED);
    }
}
