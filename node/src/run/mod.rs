//! The lifecycle of a node: the order of startup, readiness, and shutdown.
//!
//! ```text
//! 1. Lock the data directory, open the store, bind the sockets.
//!    An error at this stage has no side effects and an obvious cause.
//! 2. Start the links and the cores, and serve.
//!    READY is printed once the cluster has admitted the node.
//! 3. On SIGTERM or SIGINT: reject new requests, finish pending ones, exit with code 0.
//!    If a store write fails or a core stops: respond to all requests, exit with code 1.
//!    If the cause is damaged data, restart the process instead (`damage_recovery`).
//! ```

mod bootstrap;
mod damage_recovery;
mod grpc_reflection;
pub(crate) mod join;
mod readiness;
mod servers;
mod shutdown;
mod stored_catalog;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use az::SaturatingAs;
use meridian_core::CoreConfig;
use meridian_core::catalog::Policy;
use meridian_core::config::InjectedBugs;
use meridian_node_server::cluster::ClusterState;
use meridian_node_server::config::NodeConfig;
use meridian_node_server::connections::fd_budget::{self, ConnectionLimits};
use meridian_node_server::connections::tls::NodeTls;
use meridian_node_server::connections::{Acceptor, LimitedListener, listen_on};
use meridian_node_server::core_client::CoreClient;
use meridian_node_server::cores::{self, CoreContext, CoreStartError};
use meridian_node_server::datadir::{self, DataDir, DataDirError};
use meridian_node_server::erasure::{Eraser, spawn_keyspace_purge};
use meridian_node_server::limits::{CONSOLE_CONNECTIONS_MAX, EXCESS_CONNECTIONS_MAX, SCRAPERS_MAX};
use meridian_node_server::links::{LinkContext, Links};
use meridian_node_server::memory::ClientBuffers;
use meridian_node_server::metrics::Metrics;
use meridian_node_server::monitors;
use meridian_node_server::redis_state::RedisState;
use meridian_node_server::reports::catch_up_progress::CatchUpReports;
use meridian_node_server::salvage::{self, SalvageError};
use meridian_node_server::status::LocalStatus;
use meridian_node_server::status::rebuild::RebuildState;
use meridian_node_server::support::task::AbortOnDrop;
use meridian_node_server::usage::NodeUsage;
use meridian_storage::{DiskEngine, Engine, StorageError};
use meridian_tls::{AppProtocol, TlsError};
use thiserror::Error;

use damage_recovery::AfterStop;
use shutdown::ShutdownSignals;

/// How long to wait for an exiting process to release the data directory. A killed process first
/// has to close its large files.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a starting node waits for clock reports from a majority of the nodes, so that it does
/// not lead or write with a wrong clock. This covers a few round trips across a continent. If most
/// nodes are down or also starting, no reports arrive.
const CLOCK_AGREEMENT_TIMEOUT: Duration = Duration::from_millis(400);

/// The number of connections from peers that a node always accepts, even if the cluster is small at
/// startup, because it can grow while this node runs.
const PEER_CONNECTIONS_MIN: usize = 128;

/// An error that prevented a node from starting, or that stopped it.
#[derive(Debug, Error)]
pub enum RunError {
    /// The data directory cannot be used by this node.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The TLS certificate cannot be loaded or is not valid for this node.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The store could not be opened.
    #[error("cannot open the store: {0}{advice}", advice = advice(.0))]
    Store(#[from] StorageError),
    /// The store could not be salvaged.
    #[error("cannot salvage the store, whose files are kept: {0}")]
    Salvage(#[from] SalvageError),
    /// One of the cores failed to start.
    #[error(transparent)]
    Core(#[from] CoreStartError),
    /// A listen address could not be bound.
    #[error("cannot listen on {address} ({service}): {source}")]
    Listen {
        /// The service that the address is for.
        service: &'static str,
        /// The listen address.
        address: SocketAddr,
        /// The underlying error.
        source: std::io::Error,
    },
    /// An operating system call that the node depends on failed.
    #[error("cannot {action}: {detail}")]
    System {
        /// The operation that failed.
        action: &'static str,
        /// The message of the underlying error.
        detail: String,
    },
    /// The store failed while the node was serving.
    #[error("POISONED: {0}")]
    Poisoned(String),
}

/// Returns the recovery instructions to append to the message of a storage error.
const fn advice(error: &StorageError) -> &'static str {
    match error {
        StorageError::Torn { .. } | StorageError::DamagedJournal { .. } => {
            ". To recover, start this node once with --salvage. It keeps the intact data and the original files, reports what is \
             lost, and fetches what the other nodes have. See \"Damaged store\" in docs/operations/lost-node.md"
        }
        StorageError::MissingValueFiles { .. } => {
            ". No record was changed. Restore the missing files to store/values in the data directory. If you cannot, start this \
             node once with --salvage, which keeps all other data"
        }
        StorageError::Corruption { .. } => {
            ". To recover, move the data directory aside, and follow \"Lost disk or machine\" in \
             docs/operations/lost-node.md"
        }
        StorageError::Io { .. }
        | StorageError::DiskFull { .. }
        | StorageError::Poisoned
        | StorageError::Locked { .. }
        | StorageError::Format { .. } => "",
    }
}

/// The node's listening sockets, which are bound but not yet serving.
struct BoundListeners {
    clients: LimitedListener,
    peers: LimitedListener,
    metrics: Option<LimitedListener>,
    redis: Option<LimitedListener>,
    console: Option<LimitedListener>,
}

/// The running parts of a node, from which each server and task gets those that it uses.
struct RunningNode {
    calls: Arc<CoreClient>,
    engine: Arc<dyn Engine>,
    eraser: Arc<Eraser>,
    tls: Arc<NodeTls>,
    client_buffers: Arc<ClientBuffers>,
    redis: Arc<RedisState>,
    catch_ups: CatchUpReports,
    threads: Vec<JoinHandle<()>>,
}

/// Runs a node until it receives a shutdown signal or its store fails.
///
/// # Errors
/// Fails if the node cannot start, or if a write to its store fails.
pub fn run(config: NodeConfig) -> Result<(), RunError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(io_thread_count(&config))
        .enable_all()
        .max_blocking_threads(16)
        .thread_name("shell")
        .build()
        .map_err(|error| RunError::System {
            action: "start the runtime",
            detail: error.to_string(),
        })?;
    let outcome = runtime.block_on(serve(config));
    runtime.shutdown_timeout(Duration::from_secs(2));
    match outcome? {
        AfterStop::Exit => Ok(()),
        AfterStop::Restart => Err(damage_recovery::restart_process()),
    }
}

/// Returns the number of threads that handle connections, which is half the default number of core threads. They do
/// between a third and a half as much work as the core threads, which run the replicas, and each
/// additional thread causes more wakeups.
fn io_thread_count(config: &NodeConfig) -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let usable = config.memory.core_threads(cpus.saturating_as::<u32>());
    usize::try_from(usable.div_ceil(2)).unwrap_or(1)
}

async fn serve(config: NodeConfig) -> Result<AfterStop, RunError> {
    if config.exposed {
        tracing::warn!(
            "listening on non-loopback addresses without TLS: traffic is unencrypted, and any client that can connect may have full \
             access"
        );
    }
    if config.fault_injection {
        tracing::warn!(
            "fault injection is enabled: clients of the admin.v1 API can block, delay or drop traffic between zones"
        );
    }
    config
        .memory
        .log(&config.store, &config.bounds, config.core_threads);
    let tls = NodeTls::open(&config)?;
    let dir = Arc::new(DataDir::open(
        &config.data,
        &config.cluster.cluster,
        config.node.id,
        &config.node.name,
        LOCK_TIMEOUT,
    )?);
    salvage::finish(&config.data).map_err(SalvageError::from)?;
    let mut config = damage_recovery::prepare(config)?;
    let max_connections = fd_budget::allocate(config.cluster.nodes.len());
    config.store.tables_open_max = max_connections.tables;

    let mut opened = datadir::open_store(&config.data, &config.store);
    if let Err(error) = &opened
        && config.salvage
        && salvage::is_salvageable(error)
    {
        salvage::run(&config.data, config.node.id, &config.store, error)?;
        opened = datadir::open_store(&config.data, &config.store);
    }
    let engine = match opened {
        Ok(engine) => Arc::new(engine),
        Err(error) => return damage_recovery::after_open_failure(&config, &tls, error).await,
    };
    let config = stored_catalog::apply_stored_zone(config, &*engine);
    let error = match Box::pin(serve_store(&config, &dir, &engine, &tls, max_connections)).await {
        Err(error @ (RunError::Poisoned(_) | RunError::Core(_))) => error,
        outcome => return outcome,
    };
    let Some(damage) = damage_recovery::find_damage(&*engine) else {
        return Err(error);
    };
    // Without compactions the node may be able to serve, and to send its last writes to other zones.
    let is_first_stop = matches!(error, RunError::Poisoned(_)) && config.store.compactions;
    if is_first_stop && RebuildState::load(&config.data).record_damage(&damage, true) {
        tracing::error!(%error, "restarting without compactions");
        return Ok(AfterStop::Restart);
    }
    damage_recovery::rebuild_offline(&config, &tls, error).await
}

/// Runs the node on its open store until it shuts down.
async fn serve_store(
    config: &NodeConfig,
    dir: &Arc<DataDir>,
    engine: &Arc<DiskEngine>,
    tls: &Arc<NodeTls>,
    max_connections: ConnectionLimits,
) -> Result<AfterStop, RunError> {
    let listeners = BoundListeners::bind(config, max_connections, tls)?;
    let node = RunningNode::start(config, engine, tls).await?;
    let _stored_time = monitors::stored_time::spawn(dir.time_file(), &node.calls.cluster);
    let _certificates = tls.spawn_reloader();
    let _evictions = AbortOnDrop(tokio::spawn(
        Arc::clone(&node.client_buffers).run_evictions(),
    ));
    let _usage = monitors::usage::spawn(&node.calls, &node.engine);
    let shutdown_signals = ShutdownSignals::register(&node.calls.status)?;
    let servers = servers::start(config, &node, listeners).await?;
    let _clocks = monitors::clock::spawn(&node.calls.cluster);
    let _round_trips = monitors::round_trips::spawn(&node.calls);
    let _disk =
        monitors::disk_space::spawn(&dir.store_dir(), &config.store, &node.calls, &node.engine);
    let _watchdog =
        monitors::disk_watchdog::spawn(dir.store_dir(), config.disk_stall_timeout, &node.calls)
            .map_err(|error| RunError::System {
                action: "start the disk watchdog",
                detail: error.to_string(),
            })?;
    let _damage = monitors::corruption::spawn(&node.calls, &node.engine);
    let _load = monitors::leader_load::spawn(&node.calls);
    let _removed = monitors::removal::spawn(&node.calls);
    let history = monitors::history::spawn(&node.calls, &node.engine);
    let _catch_ups = meridian_node_server::reports::catch_up_progress::spawn(
        &node.calls,
        &node.engine,
        node.catch_ups.clone(),
    );
    let health_task = readiness::announce(config, &node.calls, tls, &servers);
    let scrub = meridian_node_server::scrub::spawn(config.scrub, &node.calls, &node.engine, dir);
    let rebuild =
        meridian_node_server::rebuild::spawn(config.scrub.rebuild, &node.calls, &node.engine);
    let purge = spawn_keyspace_purge(&node.eraser);
    let reason = shutdown_signals
        .wait(&node.calls.status, config.stop_delay)
        .await;
    // From here on, only the shutdown sequence may update the health status.
    drop((history, scrub, rebuild, purge));
    health_task.abort();
    drop(health_task.await);
    shutdown::shut_down(config, node, servers, reason).await
}

impl BoundListeners {
    fn bind(
        config: &NodeConfig,
        max_connections: ConnectionLimits,
        tls: &Arc<NodeTls>,
    ) -> Result<Self, RunError> {
        let metrics = if config.listen_metrics.is_empty() {
            None
        } else {
            let acceptor = Acceptor::new(tls, AppProtocol::Http1);
            let addresses = &config.listen_metrics;
            Some(bind("metrics", addresses, (SCRAPERS_MAX, 0), acceptor)?)
        };
        let limits = (max_connections.clients, EXCESS_CONNECTIONS_MAX);
        let grpc = Acceptor::new(tls, AppProtocol::Http2);
        let clients = bind("kv.v1", &config.listen, limits, grpc)?;
        let redis = if config.listen_redis.is_empty() {
            None
        } else {
            let acceptor = Acceptor::new(tls, AppProtocol::NoAlpn);
            let listener = bind("redis", &config.listen_redis, limits, acceptor)?;
            Some(listener.share_limits_with(&clients))
        };
        Ok(Self {
            clients,
            redis,
            console: bind_console(config, tls)?,
            peers: bind(
                "peer.v1",
                &config.listen_peer,
                (max_connections.links.max(PEER_CONNECTIONS_MIN), 0),
                Acceptor::new(tls, AppProtocol::Http2OrFramed),
            )?,
            metrics,
        })
    }
}

/// Binds the console's listener. If the address is the default and cannot be bound, the node starts
/// without a console instead of failing.
fn bind_console(
    config: &NodeConfig,
    tls: &Arc<NodeTls>,
) -> Result<Option<LimitedListener>, RunError> {
    let (addresses, is_explicit) = &config.listen_console;
    if addresses.is_empty() {
        return Ok(None);
    }
    let acceptor = Acceptor::new(tls, AppProtocol::Http1);
    match bind("console", addresses, (CONSOLE_CONNECTIONS_MAX, 0), acceptor) {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if *is_explicit => Err(error),
        Err(error) => {
            tracing::warn!(
                "the web console is disabled: {error}; set console_addr to another address or to \"off\""
            );
            Ok(None)
        }
    }
}

/// Listens on each of `addresses` that is available on this machine. The others are skipped,
/// because a host name may also resolve to other machines, or to an address family that is disabled
/// here.
fn bind(
    service: &'static str,
    addresses: &[SocketAddr],
    limits: (usize, usize),
    acceptor: Acceptor,
) -> Result<LimitedListener, RunError> {
    let (mut listeners, mut skipped) = (Vec::new(), Vec::new());
    for address in addresses.iter().copied() {
        match listen_on(address) {
            Ok(listener) => listeners.push(listener),
            Err(source) => {
                let fatal = [ErrorKind::AddrInUse, ErrorKind::PermissionDenied];
                let is_fatal = fatal.contains(&source.kind());
                let error = RunError::Listen {
                    service,
                    address,
                    source,
                };
                if is_fatal {
                    return Err(error);
                }
                skipped.push(error);
            }
        }
    }
    if listeners.is_empty()
        && let Some(error) = skipped.pop()
    {
        return Err(error);
    }
    for error in skipped {
        tracing::warn!("{error}");
    }
    Ok(LimitedListener::new(service, listeners, limits, acceptor))
}

impl RunningNode {
    async fn start(
        config: &NodeConfig,
        store: &Arc<DiskEngine>,
        tls: &Arc<NodeTls>,
    ) -> Result<Self, RunError> {
        let engine: Arc<dyn Engine> = Arc::clone(store) as _;
        let cluster = Arc::new(ClusterState::new(config));
        let status = Arc::new(LocalStatus::load(config, &cluster));
        if stored_catalog::is_absent(&*engine) && !config.joins {
            status.lifecycle.begin_bootstrap();
        }

        let metrics = Arc::new(Metrics::new(&tls.rejections));
        let context = LinkContext::new(&cluster, &status, &metrics, tls, config.memory);
        let links = Links::start(&config.cluster, context);
        cluster
            .clock
            .wait_until_certain(CLOCK_AGREEMENT_TIMEOUT)
            .await;

        let usage = Arc::new(NodeUsage::new(config.slow_request_threshold));
        let client_buffers = ClientBuffers::new(config.memory.client_buffer_bytes());
        let context = CoreContext::new(
            &cluster,
            &status,
            &metrics,
            &usage,
            &client_buffers,
            config.memory,
        );
        let configs = (0..config.core_threads)
            .map(|index| core_config(config, index))
            .collect::<Result<_, _>>()?;
        let (cores, threads) = cores::start(configs, &engine, &Arc::new(context), &links)?;

        let calls = Arc::new(CoreClient::new(
            cores, links, cluster, status, metrics, usage,
        ));
        Ok(Self {
            eraser: Arc::new(Eraser::new(&calls, store, &config.data)),
            calls,
            tls: Arc::clone(tls),
            client_buffers,
            redis: Arc::new(RedisState::new(&config.data)),
            catch_ups: CatchUpReports::default(),
            engine,
            threads,
        })
    }
}

/// Builds the configuration of one core. Its random seed is generated afresh on every start.
fn core_config(config: &NodeConfig, index: u32) -> Result<CoreConfig, RunError> {
    let mut entropy = [0; 32];
    getrandom::fill(&mut entropy).map_err(|error| RunError::System {
        action: "get random bytes",
        detail: error.to_string(),
    })?;
    Ok(CoreConfig {
        node: config.node.id,
        seed: config.cluster.clone(),
        is_joining: config.joins,
        core_index: index,
        core_count: config.core_threads,
        entropy,
        default_shards: config.default_shards,
        default_policy: Policy::default(),
        timing: config.timing,
        bounds: config.bounds,
        announcement: config.announcement(),
        observe: false,
        injected_bugs: InjectedBugs::default(),
    })
}
