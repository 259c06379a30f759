//! Topology discovery: which endpoints are contacted, in which order, and for how long.
//!
//! Invariant: a client without a configured zone chooses the same zone every time, unless that
//! zone's endpoints are down. Machine load must not affect the choice. The nearest endpoint is
//! therefore the one that accepts a TCP connection first: load delays a node's responses, but not
//! the kernel's TCP handshake.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use meridian_proto::admin::v1 as wire;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use crate::admin::NodeAdmin;
use crate::client::Links;
use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::identity::Identity;
use crate::place::{CONNECT_TIME_MAX, Place};
use crate::reason;
use crate::retry::backoff;
use crate::routes::is_witness;

/// Delay before the next address is also tried, when a response from any node is sufficient.
const HEAD_START: Duration = Duration::from_millis(15);

/// Delay before the next address is also tried, when the responding node determines the client's
/// zone.
const HEAD_START_OF_ZONE: Duration = Duration::from_secs(1);

/// Endpoints that accept a connection within this time of each other count as equally near.
const AS_NEAR: Duration = Duration::from_millis(15);

/// Timeout of a DNS lookup.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

/// Requests the topology from the known nodes and the endpoints, trying each at most once.
pub(crate) async fn discover(
    endpoints: &Endpoints,
    known: &[Place],
    links: &Links,
    time: Duration,
) -> Result<wire::TopologyResponse, Error> {
    let mut places = [known, endpoints.places()].concat();
    places.dedup();
    let asking = Asking {
        links,
        until: Instant::now() + time,
        head_start: HEAD_START,
    };
    let topology = asking.run(&places, false).await?;
    Ok(endpoints.seen_from_here(topology))
}

/// Requests the topology from the endpoints until one responds or `time_limit` elapses, and pins
/// the cluster of the responding node.
///
/// `selects_zone` is true if the responding node's zone will become the client's zone.
pub(crate) async fn first_contact(
    endpoints: &Endpoints,
    links: &Links,
    time: Duration,
    finds_zone: bool,
) -> Result<wire::TopologyResponse, Error> {
    let until = Instant::now() + time;
    let mut places = endpoints.places().to_vec();
    let mut head_start = HEAD_START;
    if finds_zone && places.len() > 1 {
        head_start = HEAD_START_OF_ZONE;
        let nearest = nearest(&places).await.map(|at| places.remove(at));
        places.splice(0..0, nearest);
    }
    let asking = Asking {
        links,
        until,
        head_start,
    };
    let topology = endpoints.seen_from_here(asking.run(&places, true).await?);
    links.pin_cluster(Identity::of(&topology));
    if finds_zone && is_witness(&topology, &topology.zone) {
        let of_data_zone = topology_of_data_zone(endpoints, &topology, asking).await;
        // Fall back to the witness if all data zones are down. Operators still need a client to
        // view the status and to retire a zone.
        return Ok(of_data_zone.unwrap_or(topology));
    }
    Ok(topology)
}

/// Requests the topology from the nearest node that is not a witness. Among equally near nodes,
/// configured endpoints are preferred, in the order in which they were given.
async fn topology_of_data_zone(
    endpoints: &Endpoints,
    of_witness: &wire::TopologyResponse,
    asking: Asking<'_>,
) -> Option<wire::TopologyResponse> {
    let nodes = of_witness.nodes.iter();
    let nodes = nodes.filter(|node| !is_witness(of_witness, &node.zone));
    let mut places: Vec<Place> = nodes
        .map(|node| Place::of(&node.name, &node.addr))
        .collect();
    places.sort_by_key(|place| {
        let mut given = endpoints.places().iter();
        given
            .position(|given| given.addr == place.addr)
            .unwrap_or(usize::MAX)
    });
    let nearest = tokio::time::timeout_at(asking.until, nearest(&places))
        .await
        .ok()??;
    places.get_mut(..=nearest)?.rotate_right(1);
    let asking = Asking {
        head_start: HEAD_START_OF_ZONE,
        ..asking
    };
    match asking.run(&places, false).await {
        Ok(topology) => Some(endpoints.seen_from_here(topology)),
        Err(error) => {
            tracing::debug!(%error, "no node that stores data responded; using the cluster topology reported by a witness (a \
                node that only votes and stores no keys)");
            None
        }
    }
}

/// Returns the index of the address that accepts a TCP connection first. Among equally near
/// addresses, the lowest index wins.
async fn nearest(places: &[Place]) -> Option<usize> {
    // Resolve all host names first, because DNS latency is unrelated to the distance to a node.
    let lookups = places.iter().map(|place| async {
        let found = timeout(LOOKUP_TIME_MAX, lookup_host(&place.addr)).await;
        found.ok()?.ok().map(Iterator::collect::<Vec<_>>)
    });
    let found = join_all(lookups).await;
    let found = found.into_iter().enumerate();
    let connecting = found.filter_map(|(at, addrs)| Some((at, addrs?)));
    let connecting = connecting.map(|(at, addrs)| async move {
        let connected = TcpStream::connect(addrs.as_slice()).await;
        connected.ok().map(|_left_at_once| at)
    });
    let connecting: FuturesUnordered<_> = connecting.collect();
    let mut connected = connecting.filter_map(std::future::ready);
    let first = timeout(CONNECT_TIME_MAX, connected.next()).await;
    let mut nearest = first.ok()??;
    let others = async {
        while nearest > 0
            && let Some(at) = connected.next().await
        {
            nearest = nearest.min(at);
        }
    };
    // A timeout is the expected outcome here, not an error.
    drop(timeout(AS_NEAR, others).await);
    Some(nearest)
}

/// A topology request that is sent to several addresses at staggered times.
struct Asking<'a> {
    links: &'a Links,
    until: Instant,
    /// Delay between the first attempts at two consecutive addresses.
    head_start: Duration,
}

/// The result of one attempt at one address.
struct Said<'p> {
    place: &'p Place,
    attempt: u32,
    answer: Result<wire::TopologyResponse, Error>,
}

impl Asking<'_> {
    /// Returns the first successful response. The next address is tried when an attempt fails or
    /// `stagger_delay` has elapsed.
    ///
    /// If `should_retry` is true, failed addresses are retried until the deadline, or until any
    /// address returns a permanent error.
    async fn run(
        &self,
        places: &[Place],
        mut patient: bool,
    ) -> Result<wire::TopologyResponse, Error> {
        let mut waiting = places.iter();
        let mut asked = FuturesUnordered::new();
        let mut told =
            Error::invalid("no endpoint given: specify the HOST:PORT of at least one node");
        loop {
            asked.extend(
                waiting
                    .next()
                    .map(|place| self.ask(place, 1, Duration::ZERO)),
            );
            let said = if waiting.len() == 0 {
                asked.next().await
            } else if let Ok(said) = timeout(self.head_start, asked.next()).await {
                said
            } else {
                continue;
            };
            let Some(said) = said else {
                return Err(told);
            };
            let error = match said.answer {
                Ok(topology) => return Ok(topology),
                Err(error) => error,
            };
            patient &= error.may_pass();
            let wait = backoff(said.attempt, rand::random());
            if patient && Instant::now() + wait < self.until {
                asked.push(self.ask(said.place, said.attempt + 1, wait));
            }
            told = more_telling(told, error);
        }
    }

    async fn ask<'p>(&self, place: &'p Place, attempt: u32, wait: Duration) -> Said<'p> {
        sleep(wait).await;
        let left = self.until.saturating_duration_since(Instant::now());
        let answer = match NodeAdmin::of_nobody_known(place, self.links, left) {
            Ok(node) => topology_of(&node)
                .await
                .and_then(|topology| check_name(place, topology)),
            Err(error) => Err(error),
        };
        Said {
            place,
            attempt,
            answer,
        }
    }
}

/// Checks that the responding node has the name given in a `NODE=HOST:PORT` endpoint. Channels
/// perform this check only after a cluster has been pinned.
fn check_name(
    place: &Place,
    topology: wire::TopologyResponse,
) -> Result<wire::TopologyResponse, Error> {
    let expected = Identity {
        node: place.node.clone().unwrap_or_default(),
        ..Identity::default()
    };
    match expected.check(&Identity::of(&topology)) {
        Ok(()) => Ok(topology),
        Err(mismatch) => Err(Error::unreachable(format!(
            "cannot reach {}: {mismatch}",
            place.addr
        ))),
    }
}

/// Requests a node's topology. If the node has not joined a cluster yet, returns `NOT_ADMITTED`
/// with the reason from its status.
async fn topology_of(node: &NodeAdmin) -> Result<wire::TopologyResponse, Error> {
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
/// response from a node, then a connection failure.
fn more_telling(told: Error, error: Error) -> Error {
    let rank = |error: &Error| match error.reason() {
        reason::INVALID_ARGUMENT => 0,
        _ if !error.may_pass() => 3,
        reason::UNREACHABLE | reason::DEADLINE_EXCEEDED => 1,
        _ => 2,
    };
    if rank(&error) >= rank(&told) {
        error
    } else {
        told
    }
}
