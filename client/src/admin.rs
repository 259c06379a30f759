//! Operators' calls: to one node, to one node of each zone, or to every node.
//!
//! Nothing here is repeated after an outcome that is not known.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_proto::FAULT_FOR_MS_KEY;
use meridian_proto::admin::v1 as wire;
use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::admin::v1::backups_client::BackupsClient;
use meridian_proto::admin::v1::nodes_client::NodesClient;
use meridian_proto::admin::v1::users_client::UsersClient;
use tonic::{Request, Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::client::{Client, Inner, Links};
use crate::endpoints::Endpoints;
use crate::error::{Effect, Error, ErrorKind};
use crate::link;
use crate::login::Channel;
use crate::place::{Place, Wire};
use crate::reason;
use crate::retry::{ATTEMPTS_MAX, backoff};

/// The health service by which a node says that its process lives.
const LIVE: &str = "live";

/// Whether a node says that it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It does.
    Serving,
    /// It does not (draining, or failed).
    NotServing,
}

/// A node that did not answer, or refused.
#[derive(Clone, Debug)]
pub struct Failed {
    /// Its zone.
    pub zone: String,
    /// Its name.
    pub node: String,
    /// Why.
    pub error: Error,
}

/// Calls to one node.
#[derive(Clone)]
pub struct NodeAdmin {
    /// Its zone.
    pub zone: String,
    /// Its name.
    pub node: String,
    /// Its address HOST:PORT.
    pub addr: String,
    channel: Channel,
    timeout: Duration,
    /// Faults that are set end by themselves after so many milliseconds; 0: they stay.
    fault_for_ms: u64,
}

/// A node said that it did nothing and that the same call may succeed later, as in a change of leader.
fn may_repeat(error: &Error, attempt: u32) -> bool {
    let refused = error.effect() == Effect::None && error.is_retryable();
    refused && error.retry_after().is_some() && attempt < ATTEMPTS_MAX
}

macro_rules! calls {
    ($service:ident: $($(#[$doc:meta])* $kind:ident $name:ident = $call:ident: $request:ident => $response:ident;)*) => {
        $(
            $(#[$doc])*
            pub async fn $name(&self, request: wire::$request) -> Result<wire::$response, Error> {
                let until = Instant::now() + self.timeout;
                for attempt in 1.. {
                    let mut client = $service::new(self.channel.clone())
                        .max_decoding_message_size(crate::MESSAGE_SIZE_BYTES_MAX);
                    let answer = self.$kind(client.$call(self.request(request.clone()))).await;
                    match answer {
                        Err(error) if may_repeat(&error, attempt) && Instant::now() < until => {
                            tokio::time::sleep(backoff(attempt, rand::random())).await;
                        }
                        done => return done,
                    }
                }
                unreachable!("the attempts are bounded")
            }
        )*
    };
}

impl NodeAdmin {
    calls! { AdminClient:
        /// The cluster as this node knows it.
        read topology = topology: TopologyRequest => TopologyResponse;
        /// How this node is.
        read status = status: StatusRequest => StatusResponse;
        /// A link that opens this node's console once, as whoever asks.
        read console_open = console_open: ConsoleOpenRequest => ConsoleOpenResponse;
        /// Creates a keyspace.
        within keyspace_create = keyspace_create: KeyspaceCreateRequest => KeyspaceCreateResponse;
        /// One keyspace.
        read keyspace_show = keyspace_show: KeyspaceShowRequest => KeyspaceShowResponse;
        /// All keyspaces.
        read keyspace_list = keyspace_list: KeyspaceListRequest => KeyspaceListResponse;
        /// Changes how a keyspace is replicated.
        within keyspace_alter = keyspace_alter: KeyspaceAlterRequest => KeyspaceAlterResponse;
        /// Keys to which writes of a deposed home zone came back.
        read returned = returned: ReturnedRequest => ReturnedResponse;
        /// Deletes a keyspace and its data.
        within keyspace_delete = keyspace_delete: KeyspaceDeleteRequest => KeyspaceDeleteResponse;
        /// Says that nobody holds a lock which a zone has forgotten.
        within keyspace_unlock = keyspace_unlock: KeyspaceUnlockRequest => KeyspaceUnlockResponse;
        /// Lets the cluster rise to the feature level of its new release.
        within upgrade_finish = upgrade_finish: UpgradeFinishRequest => UpgradeFinishResponse;
        /// The mirrors of a keyspace, and a cut on demand.
        within mirror = mirror: MirrorRequest => MirrorResponse;
        /// What this node's zone has not yet handed to the others.
        read lag = lag: LagRequest => LagResponse;
        /// A hash over the contents of this node's zone.
        read digest = digest: DigestRequest => DigestResponse;
        /// Cuts a link at this node.
        within fault_block = fault_block: FaultBlockRequest => FaultBlockResponse;
        /// Mends links at this node.
        within fault_heal = fault_heal: FaultHealRequest => FaultHealResponse;
        /// Delays a link at this node.
        within fault_delay = fault_delay: FaultDelayRequest => FaultDelayResponse;
        /// Makes a link at this node lose messages.
        within fault_loss = fault_loss: FaultLossRequest => FaultLossResponse;
        /// Faults at this node.
        read fault_list = fault_list: FaultListRequest => FaultListResponse;
    }

    calls! { NodesClient:
        /// Lets a node come.
        within node_add = add: NodeAddRequest => NodeResponse;
        /// Says where a node is reached from now on.
        within node_move = r#move: NodeMoveRequest => NodeResponse;
        /// Lets a node hand over all it holds, or ends that.
        within node_drain = drain: NodeDrainRequest => NodeResponse;
        /// Forgets a node that holds nothing.
        within node_remove = remove: NodeRemoveRequest => NodeResponse;
        /// Adds a zone.
        within zone_add = add_zone: ZoneAddRequest => ZoneAddResponse;
        /// Adds a zone whose nodes vote on the catalog, and keep no keys.
        within witness_add = add_witness: ZoneAddRequest => ZoneAddResponse;
        /// Takes back a zone in which nothing is.
        within zone_remove = remove_zone: ZoneRemoveRequest => ZoneRemoveResponse;
        /// Gives up a zone that is lost for good.
        within zone_retire = retire_zone: ZoneRetireRequest => ZoneRetireResponse;
        /// Lets this node hand over what it leads, until it is started anew.
        within node_rest = rest: NodeRestRequest => NodeRestResponse;
    }

    calls! { BackupsClient:
        /// What has changed in a shard of an open view.
        read backup_changed = changed: ChangedRequest => ChangedResponse;
        /// Says that a backup begins.
        within backup_begin = backup_begin: BackupBeginRequest => BackupBeginResponse;
        /// Says that a backup is whole.
        within backup_done = backup_done: BackupDoneRequest => BackupDoneResponse;
        /// Makes a keyspace that serves nobody yet.
        within restore_begin = restore_begin: RestoreBeginRequest => RestoreBeginResponse;
        /// Versions for it, and how far those sent before have come. Saying it again changes nothing.
        read restore_write = restore_write: RestoreWriteRequest => RestoreWriteResponse;
        /// Gives it its name, or gives it up.
        within restore_end = restore_end: RestoreEndRequest => RestoreEndResponse;
    }

    calls! { UsersClient:
        /// Who asks, and what they may do.
        read whoami = whoami: WhoamiRequest => WhoamiResponse;
        /// Whether somebody may do something.
        read user_check = check: CheckRequest => CheckResponse;
        /// Users and roles.
        read user_list = list: UserListRequest => UserListResponse;
        /// Makes a role.
        within role_create = role_create: RoleCreateRequest => AccessResponse;
        /// Deletes a role.
        within role_delete = role_delete: RoleDeleteRequest => AccessResponse;
        /// Gives a role rights.
        within role_grant = role_grant: RoleGrantRequest => AccessResponse;
        /// Takes rights from a role.
        within role_revoke = role_revoke: RoleRevokeRequest => AccessResponse;
        /// Creates a user.
        within user_create = user_create: UserCreateRequest => AccessResponse;
        /// Gives a user roles, or takes some away.
        within user_roles = user_roles: UserRolesRequest => AccessResponse;
        /// Sets or removes a user's password.
        within user_password = user_password: UserPasswordRequest => AccessResponse;
        /// Ends the certificates that a user was given.
        within user_revoke = user_revoke: UserRevokeRequest => AccessResponse;
        /// Deletes a user.
        within user_delete = user_delete: UserDeleteRequest => AccessResponse;
        /// Users and roles, as another cluster takes them.
        read user_export = export: UserExportRequest => UserExportResponse;
        /// A user of another cluster.
        within user_import = import: UserImportRequest => AccessResponse;
    }

    /// For an address that is not (yet) part of a known topology. Zone and name are left empty.
    pub fn at(addr: &str, timeout: Duration) -> Result<Self, Error> {
        Ok(Self {
            zone: String::new(),
            node: String::new(),
            addr: addr.to_owned(),
            channel: Wire::default().channel(&Place::anybody_at(addr))?,
            timeout,
            fault_for_ms: 0,
        })
    }

    pub(crate) fn of_nobody_known(
        place: &Place,
        links: &Links,
        timeout: Duration,
    ) -> Result<Self, Error> {
        Ok(Self {
            zone: String::new(),
            node: String::new(),
            addr: place.addr.clone(),
            channel: links.to(place)?.channel(),
            timeout,
            fault_for_ms: 0,
        })
    }

    /// The same node; faults that are set through this end by themselves after so many milliseconds. 0: they stay.
    #[must_use]
    pub fn with_faults_for(mut self, ms: u64) -> Self {
        self.fault_for_ms = ms;
        self
    }

    /// Asks the health service.
    pub async fn health(&self) -> Result<Health, Error> {
        self.health_of("").await
    }

    /// Whether the process at an address lives, whatever it can serve: what a supervisor goes by, which restarts what does not.
    pub async fn is_alive(addr: &str, timeout: Duration) -> Result<bool, Error> {
        Self::at(addr, timeout)?.lives().await
    }

    async fn lives(&self) -> Result<bool, Error> {
        match self.health_of(LIVE).await {
            Ok(health) => Ok(health == Health::Serving),
            // A node of a release without the service has answered, which is what was asked.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }

    async fn health_of(&self, service: &str) -> Result<Health, Error> {
        let mut client = HealthClient::new(self.channel.clone());
        let request = self.request(HealthCheckRequest {
            service: service.to_owned(),
        });
        let answer = self.read(client.check(request)).await?;
        match answer.status() {
            ServingStatus::Serving => Ok(Health::Serving),
            ServingStatus::NotServing | ServingStatus::Unknown | ServingStatus::ServiceUnknown => {
                Ok(Health::NotServing)
            }
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        if self.fault_for_ms > 0 {
            let value = self.fault_for_ms.into();
            request.metadata_mut().insert(FAULT_FOR_MS_KEY, value);
        }
        request
    }

    /// A call that changes nothing, whatever happens to it.
    async fn read<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        self.within(call).await.map_err(Error::without_effect)
    }

    async fn within<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(link::explain(&self.addr, &status)),
            Err(_elapsed) => Err(Error::unanswered(format!(
                "request to {} timed out",
                self.addr
            ))),
        }
    }
}

/// Whether the process behind the first of the endpoints lives.
pub(crate) async fn first_lives(
    endpoints: &Endpoints,
    links: &Links,
    timeout: Duration,
) -> Result<bool, Error> {
    let first = endpoints.places().first();
    let place = first.ok_or_else(|| {
        Error::invalid("no endpoint given: specify the HOST:PORT of at least one node")
    })?;
    NodeAdmin::of_nobody_known(place, links, timeout)?
        .lives()
        .await
}

/// Operators' calls to the cluster.
#[derive(Clone)]
pub struct Admin {
    inner: Arc<Inner>,
}

impl Client {
    /// Operators' calls: status, members, keyspaces, faults.
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(self.inner()))
    }
}

impl Admin {
    pub(crate) fn new(inner: Arc<Inner>) -> Self {
        Self { inner }
    }

    /// All nodes as last learned, those of the home zone first.
    pub fn nodes(&self) -> Vec<NodeAdmin> {
        let routes = self.inner.routes();
        let nodes = routes.nodes.iter().map(|node| NodeAdmin {
            zone: node.zone.clone(),
            node: node.name.clone(),
            addr: node.addr.clone(),
            channel: node.link.channel(),
            timeout: self.inner.timeout,
            fault_for_ms: 0,
        });
        nodes.collect()
    }

    /// Asks nodes one after the other, those of the home zone first, until one answers or says what another would say
    /// too.
    pub async fn any_node<T, F>(&self, call: impl Fn(NodeAdmin) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let nodes = self.nodes();
        first_answer(nodes, &call)
            .await
            .map_err(|failed| failed.error)
    }

    /// Asks one node of each zone, another one if the first does not answer. All zones at once.
    pub async fn each_zone<T, F>(&self, call: impl Fn(NodeAdmin) -> F) -> Vec<Result<T, Failed>>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut zones: Vec<(String, Vec<NodeAdmin>)> = Vec::new();
        for node in self.nodes() {
            match zones.iter_mut().find(|(zone, _)| *zone == node.zone) {
                Some((_, nodes)) => nodes.push(node),
                None => zones.push((node.zone.clone(), vec![node])),
            }
        }
        zones.sort_by(|(a, _), (b, _)| a.cmp(b));
        let asked = zones
            .into_iter()
            .map(|(_, nodes)| first_answer(nodes, &call));
        join_all(asked).await
    }

    /// Asks every node, all at once.
    pub async fn each_node<T, F>(
        &self,
        call: impl Fn(NodeAdmin) -> F,
    ) -> Vec<(NodeAdmin, Result<T, Error>)>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let asked = self.nodes().into_iter().map(|node| {
            let answer = call(node.clone());
            async move { (node, answer.await) }
        });
        join_all(asked).await
    }

    /// Learns the topology anew, so that what was just changed is known.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.inner.refresh().await
    }
}

async fn first_answer<T, F>(
    nodes: Vec<NodeAdmin>,
    call: &impl Fn(NodeAdmin) -> F,
) -> Result<T, Failed>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut last = None;
    for node in nodes {
        let (zone, name) = (node.zone.clone(), node.node.clone());
        match call(node).await {
            Ok(answer) => return Ok(answer),
            Err(error) => {
                let may_pass = error.is_retryable() || error.reason() == reason::UNIMPLEMENTED;
                let go_on = may_pass && error.effect() == Effect::None;
                last = Some(Failed {
                    zone,
                    node: name,
                    error,
                });
                if !go_on {
                    break;
                }
            }
        }
    }
    Err(last.unwrap_or_else(|| Failed {
        zone: String::new(),
        node: String::new(),
        error: Error::unreachable("the cluster topology lists no node to send the request to"),
    }))
}
