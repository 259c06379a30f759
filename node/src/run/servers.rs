//! Starts the network servers of a node: kv.v1, admin.v1, health and reflection for clients,
//! peer.v1 for other nodes, and the metrics endpoint.

use std::sync::Arc;
use std::time::Duration;

use meridian_proto::admin::v1::admin_server::AdminServer;
use meridian_proto::admin::v1::backups_server::BackupsServer;
use meridian_proto::admin::v1::nodes_server::NodesServer;
use meridian_proto::admin::v1::users_server::UsersServer;
use meridian_proto::kv::v1::kv_server::KvServer;
use meridian_proto::kv::v1::readers_server::ReadersServer;
use meridian_proto::peer::v1::peer_server::PeerServer;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::server::NamedService as _;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower::layer::util::{Identity, Stack};

use super::{Node, Ports, RunError, reflection};
use crate::access::{Access, Denials, People};
use crate::config::{Grants, NodeConfig};
use crate::connections::{Port, serve, told, within_limit};
use crate::console::{self, Console, Sessions};
use crate::limits::{ANSWER_BYTES_MAX, LINK_MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX, WINDOW_BYTES};
use crate::links::{Incoming, Telling};
use crate::metrics::{self, Scraper};
use crate::redis::Redis;
use crate::service::{AdminService, Engine, KvService, ReadersService};

/// The service name that grpc.health.v1 uses for the entire node.
const NODE: &str = "";

/// The health service name that reports whether linearizable reads are served, regardless of
/// writes.
pub(super) const READS: &str = "reads";

/// The health service name that reports whether the process is alive. A lost quorum or a full disk
/// does not affect it, because neither is a reason to restart the process.
pub(super) const LIVE: &str = "live";

/// The health service names that report `SERVING` only while no client requests are rejected.
pub(super) const CLIENTS: [&str; 2] = [NODE, <KvServer<KvService>>::NAME];

/// The health service names that switch to `SERVING` when the node becomes ready.
pub(super) const READY: [&str; 4] = [
    NODE,
    <KvServer<KvService>>::NAME,
    <AdminServer<AdminService>>::NAME,
    READS,
];

const KEEPALIVE: Duration = Duration::from_secs(10);

/// The handles of the running servers.
pub(super) struct Servers {
    pub(super) health: HealthReporter,
    pub(super) clients: JoinHandle<()>,
    rest: Vec<JoinHandle<()>>,
    stop_clients: watch::Sender<bool>,
    stop_rest: watch::Sender<bool>,
}

impl Servers {
    /// Stops accepting client connections. The client server exits once its open streams have
    /// closed.
    pub(super) fn stop_clients(&self) {
        self.stop_clients.send_replace(true);
    }

    /// Stops all other servers, including those for peers and metrics.
    pub(super) fn stop_rest(&self) {
        self.stop_rest.send_replace(true);
        for server in &self.rest {
            server.abort();
        }
    }
}

/// Sets the health status of each of `services`.
pub(super) async fn set_health(health: &HealthReporter, services: &[&str], status: ServingStatus) {
    for service in services {
        health.set_service_status(service, status).await;
    }
}

pub(super) async fn start(
    config: &NodeConfig,
    node: &Node,
    ports: Ports,
) -> Result<Servers, RunError> {
    let (stop_clients, clients_end) = watch::channel(false);
    let (stop_rest, rest_end) = watch::channel(false);
    let access = access(config, node);
    let sessions = ports.console.as_ref().map(|_| Sessions::of(config));
    let admin = admin(config, node, &access, sessions.clone());
    let redis = redis_server(config, node, &access, ports.redis, clients_end.clone())?;
    let (health, services) = services(config, node, &admin);
    let clients = client_server(&access, ports.clients, services.clone(), clients_end)?;
    let clients = tokio::spawn(async move {
        tokio::join!(clients, redis);
    });
    set_health(&health, &READY, ServingStatus::NotServing).await;
    set_health(&health, &[LIVE], ServingStatus::Serving).await;
    let telling = admin.telling();
    let peers = peer_server(
        node,
        &access,
        ports.peers,
        telling.clone(),
        rest_end.clone(),
    );
    let shared = Arc::clone(&node.calls.shared);
    let published = tokio::spawn(async move { shared.channels.deliver_inbox().await });
    let mut rest = vec![peers, published];
    if let Some((port, sessions)) = ports.console.zip(sessions) {
        let console = Console::new(
            config,
            kv_service(node),
            &access,
            services,
            telling,
            sessions,
        );
        let end = told(rest_end.clone());
        rest.push(tokio::spawn(async move {
            report("console", console::serve(port, console, end).await.err());
        }));
    }
    if let Some(port) = ports.metrics {
        let scraper = Scraper {
            calls: Arc::clone(&node.calls),
            engine: Arc::clone(&node.engine),
            access,
        };
        rest.push(tokio::spawn(async move {
            let served = metrics::serve(port, Arc::new(scraper), told(rest_end)).await;
            report("metrics", served.err());
        }));
    }
    Ok(Servers {
        health,
        clients,
        rest,
        stop_clients,
        stop_rest,
    })
}

fn admin(
    config: &NodeConfig,
    node: &Node,
    access: &Access,
    console: Option<Arc<Sessions>>,
) -> AdminService {
    AdminService {
        calls: Arc::clone(&node.calls),
        faults: config.fault_injection,
        people: access.people.clone(),
        passwords: Arc::clone(&access.passwords),
        seed_zones: config.cluster.zones.clone().into(),
        engine: Engine(Arc::clone(&node.engine)),
        console,
    }
}

fn kv_service(node: &Node) -> KvService {
    KvService {
        calls: Arc::clone(&node.calls),
        engine: Engine(Arc::clone(&node.engine)),
    }
}

/// Builds the gRPC services for clients and operators.
fn services(config: &NodeConfig, node: &Node, admin: &AdminService) -> (HealthReporter, Routes) {
    let kv = KvServer::new(kv_service(node))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(ANSWER_BYTES_MAX);
    let readers = ReadersService::new(kv_service(node), config.parts_bytes_per_s);
    let readers = ReadersServer::new(readers).max_encoding_message_size(ANSWER_BYTES_MAX);
    let (health, health_service) = tonic_health::server::health_reporter();
    let backups = BackupsServer::new(admin.clone())
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(ANSWER_BYTES_MAX);
    let services = Routes::new(InterceptedService::new(kv, within_limit))
        .add_service(InterceptedService::new(readers, within_limit))
        .add_service(AdminServer::new(admin.clone()))
        .add_service(NodesServer::new(admin.clone()))
        .add_service(backups)
        .add_service(UsersServer::new(admin.clone()))
        .add_service(health_service);
    (health, services)
}

fn client_server(
    access: &Access,
    port: Port,
    services: Routes,
    end: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()> + Send + use<>, RunError> {
    let services = server(access).add_routes(services);
    let services = reflection::add(services).map_err(|error| RunError::System {
        what: "set up gRPC reflection",
        detail: error.to_string(),
    })?;
    Ok(serve(port, services, end))
}

/// Returns a future that serves the Redis protocol, or that completes immediately if no Redis
/// listener is configured.
fn redis_server(
    config: &NodeConfig,
    node: &Node,
    access: &Access,
    port: Option<Port>,
    end: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()> + Send + use<>, RunError> {
    let mut entropy = [0; 8];
    getrandom::fill(&mut entropy).map_err(|error| RunError::System {
        what: "get random bytes",
        detail: error.to_string(),
    })?;
    let service = kv_service(node);
    let redis = Redis::new(
        service,
        access.people.clone(),
        Arc::clone(&access.passwords),
        config.redis_databases.clone(),
        config.redis_patience,
        u64::from_be_bytes(entropy),
    );
    Ok(async move {
        if let Some(port) = port {
            redis.serve(port, end).await;
        }
    })
}

fn peer_server(
    node: &Node,
    access: &Access,
    port: Port,
    telling: Telling,
    end: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let calls = &node.calls;
    let (shared, cores) = (Arc::clone(&calls.shared), Arc::clone(&calls.cores));
    let links = Incoming::new(shared, cores, Arc::clone(&calls.links), telling);
    let peer = PeerServer::new(links).max_decoding_message_size(LINK_MESSAGE_BYTES_MAX);
    tokio::spawn(serve(port, server(access).add_service(peer), end))
}

/// Builds the authentication and authorization layer that all listeners share.
fn access(config: &NodeConfig, node: &Node) -> Access {
    let shared = &node.calls.shared;
    Access {
        cluster: shared.cluster.as_str().into(),
        people: People {
            users: shared.watch_users(),
            grants_required: config.grants == Grants::Required,
            denials: Arc::new(Denials::new(shared.tls.refused.clone())),
        },
        passwords: Arc::default(),
    }
}

/// Returns a gRPC server builder that identifies the caller of each request.
fn server(access: &Access) -> Server<Stack<Access, Identity>> {
    Server::builder()
        .layer(access.clone())
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
}

fn report(what: &'static str, error: Option<impl std::error::Error>) {
    if let Some(error) = error {
        tracing::error!(what, %error, "one of the node's network servers stopped with an error");
    }
}
