//! Tests of the setting that pins the layout of a keyspace's leaders.

use meridian_proto::admin::v1 as pb;
use tonic::Code;

use crate::cluster::{Cluster, eventually};
use crate::quotas::usage;

async fn pin(cluster: &Cluster, keyspace: &str, layout: &str) -> Result<(), Code> {
    let request = pb::LeadersRequest {
        keyspace: keyspace.into(),
        layout: layout.into(),
    };
    let response = usage(cluster, 0).await.set_leaders(request).await;
    response.map(drop).map_err(|status| status.code())
}

async fn layout(cluster: &Cluster) -> String {
    let sizes = usage(cluster, 0).await.sizes(pb::SizesRequest {}).await;
    sizes.unwrap().into_inner().keyspaces.remove(0).leaders
}

#[tokio::test]
async fn layout_can_be_pinned_and_released() {
    let cluster = Cluster::start(&[1], &[]);
    assert_eq!(layout(&cluster).await, "auto");

    for wanted in ["spread", "gathered", "auto"] {
        eventually(async || pin(&cluster, "default", wanted).await)
            .await
            .unwrap();
        assert_eq!(layout(&cluster).await, wanted);
    }
}

#[tokio::test]
async fn unknown_layout_or_keyspace_is_rejected() {
    let cluster = Cluster::start(&[1], &[]);
    cluster.put_until_acknowledged(0, "k", "v").await;

    assert_eq!(
        pin(&cluster, "default", "").await,
        Err(Code::InvalidArgument)
    );
    assert_eq!(pin(&cluster, "absent", "spread").await, Err(Code::NotFound));
    assert_eq!(layout(&cluster).await, "auto");
}
