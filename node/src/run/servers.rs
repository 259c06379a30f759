//! Starts the network servers of a node: kv.v1, admin.v1, health and reflection for clients,
//! peer.v1 for other nodes, and the metrics endpoint.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{FutureExt as _, OptionFuture, join};
use meridian_node_redis::RedisFrontend;
use meridian_node_server::access::console_sessions::ConsoleSessions;
use meridian_node_server::access::{AccessLayer, DenialRecorder, UserDirectory};
use meridian_node_server::config::NodeConfig;
use meridian_node_server::connections::{
    LimitedListener, reject_if_over_limit, serve, wait_for_shutdown,
};
use meridian_node_server::console::{self, Console};
use meridian_node_server::exporter::{self, Scraper};
use meridian_node_server::limits::{
    CONNECTION_WINDOW_BYTES, LINK_MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX,
    WINDOW_BYTES,
};
use meridian_node_server::links::{RedisHandler, StatusProvider};
use meridian_node_server::metrics::ConnectionCount;
use meridian_node_server::monitors::grpc_health::{LIVE, READY_SERVICES, set_health};
use meridian_node_server::peer_service::PeerService;
use meridian_node_server::service::diagnostics::DiagnosticsService;
use meridian_node_server::service::{
    AdminService, CallProxy, KvService, Metered, ReadersService, StorageHandle, rate_limited,
};
use meridian_proto::admin::v1::admin_server::AdminServer;
use meridian_proto::admin::v1::backups_server::BackupsServer;
use meridian_proto::admin::v1::diagnostics_server::DiagnosticsServer;
use meridian_proto::admin::v1::erasures_server::ErasuresServer;
use meridian_proto::admin::v1::nodes_server::NodesServer;
use meridian_proto::admin::v1::transactions_server::TransactionsServer;
use meridian_proto::admin::v1::usage_server::UsageServer;
use meridian_proto::admin::v1::users_server::UsersServer;
use meridian_proto::kv::v1::kv_server::KvServer;
use meridian_proto::kv::v1::readers_server::ReadersServer;
use meridian_proto::peer::v1::peer_server::PeerServer;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower::layer::util::{Identity, Stack};

use super::{BoundListeners, RunError, RunningNode, grpc_reflection};

const KEEPALIVE: Duration = Duration::from_secs(10);

/// The handles of the running servers.
pub(super) struct ServerHandles {
    pub(super) health: HealthReporter,
    pub(super) status: StatusProvider,
    pub(super) clients: JoinHandle<()>,
    others: Vec<JoinHandle<()>>,
    stop_redis: watch::Sender<bool>,
    stop_clients: watch::Sender<bool>,
    stop_others: watch::Sender<bool>,
}

impl ServerHandles {
    /// Closes each Redis connection once the commands that it has sent have their replies.
    pub(super) fn stop_redis(&self) {
        self.stop_redis.send_replace(true);
    }

    /// Stops accepting client connections. The client server exits once its open streams have
    /// closed.
    pub(super) fn stop_clients(&self) {
        self.stop_clients.send_replace(true);
    }

    /// Stops the servers that `stop_clients` leaves running, including those for peers and metrics.
    pub(super) fn stop_others(&self) {
        self.stop_others.send_replace(true);
        for server in &self.others {
            server.abort();
        }
    }
}

pub(super) async fn start(
    config: &NodeConfig,
    node: &RunningNode,
    listeners: BoundListeners,
) -> Result<ServerHandles, RunError> {
    let (stop_redis, redis_stop) = watch::channel(false);
    let (stop_clients, clients_stop) = watch::channel(false);
    let (stop_others, others_stop) = watch::channel(false);
    let access = access_layer(config, node);
    let sessions = listeners
        .console
        .as_ref()
        .map(|_| ConsoleSessions::from_config(config));
    let admin = admin_service(config, node, &access, sessions.clone());
    let redis = redis_frontend(config, node, &access)?;
    let scraper = scraper(config, node, &access, &listeners.clients);
    let (health, services) = client_services(config, node, &admin, &scraper);
    let proxy = CallProxy::new(
        &node.calls,
        &node.tls,
        &node.client_buffers,
        &access,
        &services,
    );
    let clients = client_server(&access, listeners.clients, &proxy, clients_stop)?;
    let status = admin.status_provider();
    let handlers = (status.clone(), redis.forward_handler());
    let redis = listeners.redis.map(|port| redis.serve(port, redis_stop));
    let clients = tokio::spawn(join(clients, OptionFuture::from(redis)).map(drop));
    set_health(&health, &READY_SERVICES, ServingStatus::NotServing).await;
    set_health(&health, &[LIVE], ServingStatus::Serving).await;
    let stop = others_stop.clone();
    let peers = peer_server(node, &access, listeners.peers, handlers, &proxy, stop);
    let redis = Arc::clone(&node.redis);
    let pubsub_task = tokio::spawn(async move { redis.pubsub.deliver_inbox().await });
    let mut others = vec![peers, pubsub_task];
    if let Some((listener, sessions)) = listeners.console.zip(sessions) {
        let console = Console::new(
            config,
            kv_service(node),
            &access,
            services,
            status.clone(),
            sessions,
        );
        let shutdown = wait_for_shutdown(others_stop.clone());
        others.push(tokio::spawn(async move {
            log_server_error(
                "console",
                console::serve(listener, console, shutdown).await.err(),
            );
        }));
    }
    if let Some(listener) = listeners.metrics {
        others.push(tokio::spawn(async move {
            let served = exporter::serve(listener, scraper, wait_for_shutdown(others_stop)).await;
            log_server_error("metrics", served.err());
        }));
    }
    Ok(ServerHandles {
        health,
        status,
        clients,
        others,
        stop_redis,
        stop_clients,
        stop_others,
    })
}

fn scraper(
    config: &NodeConfig,
    node: &RunningNode,
    access: &AccessLayer,
    clients: &LimitedListener,
) -> Arc<Scraper> {
    Arc::new(Scraper {
        calls: Arc::clone(&node.calls),
        engine: Arc::clone(&node.engine),
        tls: Arc::clone(&node.tls),
        memory: config.memory,
        client_buffers: Arc::clone(&node.client_buffers),
        catch_ups: node.catch_ups.clone(),
        access: access.clone(),
        connections: ConnectionCount::new(clients.permits()),
    })
}

fn admin_service(
    config: &NodeConfig,
    node: &RunningNode,
    access: &AccessLayer,
    console: Option<Arc<ConsoleSessions>>,
) -> AdminService {
    AdminService {
        calls: Arc::clone(&node.calls),
        tls: Arc::clone(&node.tls),
        memory: config.memory,
        redis: Arc::clone(&node.redis),
        catch_ups: node.catch_ups.clone(),
        faults_enabled: config.fault_injection,
        user_directory: access.directory.clone(),
        passwords: Arc::clone(&access.passwords),
        seed_zones: config.cluster.zones.clone().into(),
        engine: StorageHandle(Arc::clone(&node.engine)),
        eraser: Arc::clone(&node.eraser),
        console_sessions: console,
    }
}

fn kv_service(node: &RunningNode) -> KvService {
    KvService {
        calls: Arc::clone(&node.calls),
        engine: StorageHandle(Arc::clone(&node.engine)),
        client_buffers: Arc::clone(&node.client_buffers),
        remote_shards: Arc::default(),
        serves_while_draining: false,
    }
}

/// Builds the gRPC services for clients and operators.
fn client_services(
    config: &NodeConfig,
    node: &RunningNode,
    admin: &AdminService,
    scraper: &Arc<Scraper>,
) -> (HealthReporter, Routes) {
    let kv = KvServer::new(kv_service(node))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let readers = ReadersService::new(kv_service(node), config.parts_bytes_per_s);
    let readers = ReadersServer::new(readers).max_encoding_message_size(RESPONSE_BYTES_MAX);
    let (health, health_service) = tonic_health::server::health_reporter();
    let backups = BackupsServer::new(admin.clone())
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let services = Routes::new(InterceptedService::new(
        Metered::new(kv, &node.client_buffers),
        reject_if_over_limit,
    ))
    .add_service(InterceptedService::new(
        Metered::new(readers, &node.client_buffers),
        reject_if_over_limit,
    ))
    .add_service(AdminServer::new(admin.clone()))
    .add_service(NodesServer::new(admin.clone()))
    .add_service(backups)
    .add_service(UsersServer::new(admin.clone()))
    .add_service(TransactionsServer::new(admin.clone()))
    .add_service(ErasuresServer::new(admin.clone()))
    .add_service(UsageServer::new(admin.clone()))
    .add_service(DiagnosticsServer::new(DiagnosticsService::new(
        config, scraper,
    )))
    .add_service(health_service);
    (health, rate_limited(services, &node.calls.usage))
}

fn client_server(
    access: &AccessLayer,
    listener: LimitedListener,
    proxy: &Arc<CallProxy>,
    shutdown: watch::Receiver<bool>,
) -> Result<impl Future<Output = ()> + Send + use<>, RunError> {
    let services = server_builder(access).add_routes(proxy.client_routes());
    let services = grpc_reflection::add(services).map_err(|error| RunError::System {
        action: "set up gRPC reflection",
        detail: error.to_string(),
    })?;
    Ok(serve(listener, services, None, shutdown))
}

/// Builds the Redis front end. A node without a Redis port needs it too, for forwarded transactions.
fn redis_frontend(
    config: &NodeConfig,
    node: &RunningNode,
    access: &AccessLayer,
) -> Result<Arc<RedisFrontend>, RunError> {
    let mut entropy = [0; 8];
    getrandom::fill(&mut entropy).map_err(|error| RunError::System {
        action: "get random bytes",
        detail: error.to_string(),
    })?;
    let service = KvService {
        serves_while_draining: true,
        ..kv_service(node)
    };
    Ok(RedisFrontend::new(
        service,
        Arc::clone(&node.redis),
        access.directory.clone(),
        Arc::clone(&access.passwords),
        config.redis_databases.clone(),
        config.redis_retry_timeout,
        u64::from_be_bytes(entropy),
    ))
}

fn peer_server(
    node: &RunningNode,
    access: &AccessLayer,
    listener: LimitedListener,
    handlers: (StatusProvider, RedisHandler),
    proxy: &Arc<CallProxy>,
    shutdown: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let links = PeerService::new(
        Arc::clone(&node.calls),
        Arc::clone(&node.redis),
        handlers,
        Arc::clone(&node.engine),
        Arc::clone(&node.eraser),
    );
    let framed = Arc::clone(&links.framed);
    let peer = PeerServer::new(links).max_decoding_message_size(LINK_MESSAGE_BYTES_MAX);
    tokio::spawn(serve(
        listener,
        server_builder(access).add_routes(proxy.peer_routes().add_service(peer)),
        Some(framed),
        shutdown,
    ))
}

/// Builds the authentication and authorization layer that all listeners share.
fn access_layer(config: &NodeConfig, node: &RunningNode) -> AccessLayer {
    let cluster = &node.calls.cluster;
    AccessLayer {
        cluster: cluster.name.as_str().into(),
        directory: UserDirectory {
            rules: cluster.watch_access_rules(),
            setting: config.grants,
            denials: Arc::new(DenialRecorder::new(node.tls.rejections.clone())),
        },
        passwords: Arc::default(),
    }
}

/// Returns a gRPC server builder that identifies the caller of each request.
fn server_builder(access: &AccessLayer) -> Server<Stack<AccessLayer, Identity>> {
    Server::builder()
        .layer(access.clone())
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
}

fn log_server_error(what: &'static str, error: Option<impl std::error::Error>) {
    if let Some(error) = error {
        tracing::error!(what, %error, "one of the node's network servers stopped with an error");
    }
}
