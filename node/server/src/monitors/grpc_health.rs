//! The service names of `grpc.health.v1`.

use meridian_proto::admin::v1::admin_server::AdminServer;
use meridian_proto::kv::v1::kv_server::KvServer;
use tonic::server::NamedService as _;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::service::{AdminService, KvService};

/// The service name that grpc.health.v1 uses for the entire node.
const NODE: &str = "";

/// The health service name that reports whether linearizable reads are served, regardless of
/// writes.
pub(crate) const READS: &str = "reads";

/// The health service name that reports whether the process is alive. A lost quorum or a full disk
/// does not affect it, because neither is a reason to restart the process.
pub const LIVE: &str = "live";

/// The health service names that report `SERVING` only while no client requests are rejected.
pub(crate) const CLIENT_SERVICES: [&str; 2] = [NODE, <KvServer<KvService>>::NAME];

/// The health service names that switch to `SERVING` when the node becomes ready.
pub const READY_SERVICES: [&str; 4] = [
    NODE,
    <KvServer<KvService>>::NAME,
    <AdminServer<AdminService>>::NAME,
    READS,
];

/// Sets the health status of each of `services`.
pub async fn set_health(health: &HealthReporter, services: &[&str], status: ServingStatus) {
    for service in services {
        health.set_service_status(service, status).await;
    }
}
