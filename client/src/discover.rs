//! The first contact: who is asked where the cluster is, in which order, and for how long.
//!
//! **Invariant.** Who names no zone finds the same one each time, unless its endpoints are down: how busy a machine is has no part in it.
//! So the *nearest* endpoint is the one whose kernel takes a connection first; nodes answer later on a busy machine, kernels do not.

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

/// Where it is no matter who answers, each is asked so much later than the one before: one answer is enough.
const HEAD_START: Duration = Duration::from_millis(15);

/// Where the client's zone will be the answering node's, a node that takes connections is given this long before the next is asked.
const HEAD_START_OF_ZONE: Duration = Duration::from_secs(1);

/// Endpoints that take a connection within such a time of one another are about as near.
const AS_NEAR: Duration = Duration::from_millis(15);

/// Longest wait for the addresses of names.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

/// Asks the nodes known so far, and the endpoints, each once.
pub(crate) async fn discover(
    endpoints: &Endpoints,
    known: &[Place],
    (links, time): (&Links, Duration),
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

/// Asks the endpoints until one answers or the time is over. `finds_zone`: the client's zone will be that of whoever answers.
/// Pins the cluster of the first node that responds.
pub(crate) async fn first_contact(
    endpoints: &Endpoints,
    (links, time): (&Links, Duration),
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
        // With every other zone down, operators still need a client, to see the status and to retire a zone.
        return Ok(of_data_zone.unwrap_or(topology));
    }
    Ok(topology)
}

/// Requests the topology from the nearest node that is not a witness. Of equally near nodes, endpoints are preferred in their order.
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
            tracing::debug!(%error, "no node that stores data responded; using the topology from a witness node");
            None
        }
    }
}

/// Which of several places takes a connection first; of those that are about as near, the first.
async fn nearest(places: &[Place]) -> Option<usize> {
    // Names first: how long that takes says nothing of a distance.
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
    // The end of the time is the expected one.
    drop(timeout(AS_NEAR, others).await);
    Some(nearest)
}

/// One question to several places.
struct Asking<'a> {
    links: &'a Links,
    until: Instant,
    /// Of each place over the next.
    head_start: Duration,
}

/// What a place has said, and how often it was asked.
struct Said<'p> {
    place: &'p Place,
    attempt: u32,
    answer: Result<wire::TopologyResponse, Error>,
}

impl Asking<'_> {
    /// The first answer. The next place is asked when the one before has failed, or its head start is over. `patient`: who fails is asked
    /// again, unless somebody has said what no waiting mends.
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

/// Checks the name of an endpoint `NODE=HOST:PORT`. Channels do that only once a cluster is pinned.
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

/// A node that is in no cluster yet knows none, but what it waits for.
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

/// What somebody has said tells more than that another one could not be reached, and most what is to be mended.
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
