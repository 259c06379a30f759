//! gRPC reflection for the client-facing services. Both v1 and v1alpha are served, because some
//! tools support only the older version.

use meridian_node_server::service::{AdminService, KvService, ReadersService};
use meridian_proto::FILE_DESCRIPTOR_SET;
use meridian_proto::admin::v1::admin_server::AdminServer;
use meridian_proto::admin::v1::backups_server::BackupsServer;
use meridian_proto::admin::v1::diagnostics_server;
use meridian_proto::admin::v1::erasures_server::ErasuresServer;
use meridian_proto::admin::v1::nodes_server::NodesServer;
use meridian_proto::admin::v1::transactions_server::TransactionsServer;
use meridian_proto::admin::v1::usage_server::UsageServer;
use meridian_proto::admin::v1::users_server::UsersServer;
use meridian_proto::kv::v1::kv_server::KvServer;
use meridian_proto::kv::v1::readers_server::ReadersServer;
use tonic::server::NamedService as _;
use tonic::transport::server::Router;
use tonic_reflection::server::{Builder, Error};

/// The services that reflection lists. The descriptors also contain peer.v1, which is omitted
/// because it is served only to nodes, on another address.
const LISTED_SERVICES: [&str; 13] = [
    <KvServer<KvService>>::NAME,
    <ReadersServer<ReadersService>>::NAME,
    <AdminServer<AdminService>>::NAME,
    <NodesServer<AdminService>>::NAME,
    <BackupsServer<AdminService>>::NAME,
    <UsersServer<AdminService>>::NAME,
    <TransactionsServer<AdminService>>::NAME,
    <ErasuresServer<AdminService>>::NAME,
    <UsageServer<AdminService>>::NAME,
    diagnostics_server::SERVICE_NAME,
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
];

/// Adds both versions of the reflection service to `router`.
pub(super) fn add<L>(router: Router<L>) -> Result<Router<L>, Error> {
    Ok(router
        .add_service(reflection_builder().build_v1()?)
        .add_service(reflection_builder().build_v1alpha()?))
}

fn reflection_builder() -> Builder<'static> {
    let builder = Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    LISTED_SERVICES
        .into_iter()
        .fold(builder, Builder::with_service_name)
}
