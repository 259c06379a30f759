//! Determines a node's listen addresses. The node listens on every IP address that its configured
//! host names resolve to, unless the configuration file overrides them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};

use meridian_core::config::NodeSeed;

use super::error::ConfigError;
use super::only_here::{OnlyHere, is_name};
use super::{Args, Cluster, ConfigFile};

/// A function that resolves `host:port` to socket addresses: the system resolver, or a stub in
/// tests.
pub(super) type Resolve<'a> = &'a dyn Fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Resolves `address` with the system resolver.
pub(super) fn system(address: &str) -> io::Result<Vec<SocketAddr>> {
    address.to_socket_addrs().map(Iterator::collect)
}

/// The listen addresses of each service. The list of an optional service, such as metrics or Redis,
/// may be empty.
#[derive(Clone, Debug)]
pub(super) struct Listening {
    pub(super) clients: Vec<SocketAddr>,
    pub(super) peers: Vec<SocketAddr>,
    pub(super) metrics: Vec<SocketAddr>,
    pub(super) redis: Vec<SocketAddr>,
    pub(super) console: Vec<SocketAddr>,
    /// The configured addresses whose host name unexpectedly resolves only to loopback.
    pub(super) only_here: Vec<OnlyHere>,
}

/// Default port of the web console.
const CONSOLE_PORT: u16 = 7404;

/// Returns the default address of the web console, which is reachable only from this machine.
///
/// The node's own loopback client address is preferred, so that nodes that share a machine use
/// different console addresses.
fn own_console(clients: &[SocketAddr]) -> SocketAddr {
    let own = clients.iter().map(SocketAddr::ip).find(IpAddr::is_loopback);
    let own = own.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    SocketAddr::new(own, CONSOLE_PORT)
}

impl Listening {
    pub(super) fn find(
        file: &ConfigFile,
        args: &Args,
        cluster: &Cluster,
        node: &NodeSeed,
        resolve: Resolve<'_>,
    ) -> Result<Self, ConfigError> {
        let mut only_here = Vec::new();
        let mut found = |setting: &'static str, address: &str| {
            let found = all_of(setting, address, resolve)?;
            only_here.extend(OnlyHere::judge(setting, address, &found));
            Ok::<_, ConfigError>(found)
        };
        let mut service = |names: [&'static str; 2], told: Option<&String>, address: &str| {
            if let Some(told) = told {
                return found(names[1], told);
            }
            let found = found(names[0], address)?;
            check_reached(names, address, &found, cluster, resolve)?;
            Ok(found)
        };
        let clients = service(["addr", "listen"], file.listen.as_ref(), &node.addr)?;
        let told = file.listen_peer.as_ref();
        let peers = service(["peer_addr", "listen_peer"], told, &node.peer_addr)?;
        let metrics = cluster.metrics_addrs.get(&node.id.0);
        let metrics = metrics.map(|address| ("metrics_addr", address));
        let told = file.listen_metrics.as_ref();
        let metrics = told.map(|told| ("listen_metrics", told)).or(metrics);
        let metrics = metrics.map(|(setting, address)| found(setting, address));
        let redis = args.redis_addr.as_ref().or(file.redis_addr.as_ref());
        let redis = redis.map(|address| found("redis_addr", address));
        let told = args.console_addr.as_ref().or(file.console_addr.as_ref());
        let console = match told.map(String::as_str) {
            Some("off") => Vec::new(),
            Some(told) => found("console_addr", told)?,
            None => vec![own_console(&clients)],
        };
        let (metrics, redis) = (metrics.transpose()?, redis.transpose()?);
        only_here.iter().for_each(OnlyHere::warn);
        Ok(Self {
            clients,
            peers,
            metrics: metrics.unwrap_or_default(),
            redis: redis.unwrap_or_default(),
            console,
            only_here,
        })
    }

    pub(super) fn all(&self) -> Vec<SocketAddr> {
        let all = [
            &self.clients,
            &self.peers,
            &self.metrics,
            &self.redis,
            &self.console,
        ];
        all.into_iter().flatten().copied().collect()
    }
}

fn all_of(
    field: &'static str,
    address: &str,
    resolve: Resolve<'_>,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let bad = |reason: String| ConfigError::BadAddress {
        field,
        address: address.to_owned(),
        reason,
    };
    let mut found = resolve(address).map_err(|error| bad(error.to_string()))?;
    found.sort_unstable();
    found.dedup();
    if found.is_empty() {
        return Err(bad(
            "the host name does not resolve to any IP address".to_owned()
        ));
    }
    Ok(found)
}

/// Rejects a host name that resolves only to loopback if any node of the cluster has a non-loopback
/// peer address.
fn check_reached(
    [field, setting]: [&'static str; 2],
    address: &str,
    found: &[SocketAddr],
    cluster: &Cluster,
    resolve: Resolve<'_>,
) -> Result<(), ConfigError> {
    let Some(first) = found.first().filter(|_| is_name(address)) else {
        return Ok(());
    };
    if found.iter().any(|one| !one.ip().is_loopback()) {
        return Ok(());
    }
    let is_elsewhere = |node: &NodeSeed| {
        let found = resolve(&node.peer_addr).unwrap_or_default();
        found.iter().any(|one| !one.ip().is_loopback())
    };
    if cluster.seed.nodes.iter().any(is_elsewhere) {
        return Err(ConfigError::OnlyHere {
            field,
            address: address.to_owned(),
            found: first.ip(),
            setting,
            port: first.port(),
        });
    }
    Ok(())
}
