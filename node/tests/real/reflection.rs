//! gRPC server reflection, which lets tools discover a node's services without the `.proto` files.

use std::future::Future;

use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use crate::cluster::Cluster;

/// Returns the sorted names of the services that the node lists. This is a macro because each
/// `$version` of the reflection protocol has its own message types.
macro_rules! listed {
    ($cluster:expr, $version:ident) => {{
        use pb::server_reflection_client::ServerReflectionClient;
        use pb::server_reflection_request::MessageRequest;
        use pb::server_reflection_response::MessageResponse;
        use tonic_reflection::pb::$version as pb;
        let question = pb::ServerReflectionRequest {
            host: String::new(),
            message_request: Some(MessageRequest::ListServices(String::new())),
        };
        let mut client = ServerReflectionClient::new(channel($cluster).await);
        let asked = client.server_reflection_info(tokio_stream::once(question));
        match first(asked).await.message_response {
            Some(MessageResponse::ListServicesResponse(listed)) => {
                let mut names: Vec<_> = listed.service.into_iter().map(|one| one.name).collect();
                names.sort();
                names
            }
            other => panic!("{other:?}"),
        }
    }};
}

async fn channel(cluster: &Cluster) -> Channel {
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    Channel::from_shared(address)
        .unwrap()
        .connect()
        .await
        .unwrap()
}

async fn first<T>(call: impl Future<Output = Result<Response<Streaming<T>>, Status>>) -> T {
    call.await
        .unwrap()
        .into_inner()
        .message()
        .await
        .unwrap()
        .unwrap()
}

#[tokio::test]
async fn both_reflection_versions_list_exactly_the_client_facing_services() {
    let cluster = Cluster::start(&[1], &[]);
    let expected = [
        "admin.v1.Admin",
        "admin.v1.Backups",
        "admin.v1.Diagnostics",
        "admin.v1.Erasures",
        "admin.v1.Nodes",
        "admin.v1.Transactions",
        "admin.v1.Usage",
        "admin.v1.Users",
        "grpc.health.v1.Health",
        "grpc.reflection.v1.ServerReflection",
        "grpc.reflection.v1alpha.ServerReflection",
        "kv.v1.Kv",
        "kv.v1.Readers",
    ];
    assert_eq!(listed!(&cluster, v1), expected);
    assert_eq!(listed!(&cluster, v1alpha), expected);
}
