//! A client for the two calls of etcd's gRPC API that the comparison needs.
//!
//! The messages declare only the fields in use. This avoids compiling etcd's complete schema in
//! every build of the workspace.

use bytes::Bytes;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::store::StoreError;

#[derive(Clone, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// A read of one key. It is linearizable, because `serializable` is not set.
#[derive(Clone, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, prost::Message)]
struct RangeResponse {
    /// The encoded key-value pairs.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pairs: Vec<Bytes>,
}

/// A handle to an HTTP/2 connection to one etcd member. Clones share the connection.
#[derive(Clone)]
pub(super) struct EtcdClient(Grpc<Channel>);

impl EtcdClient {
    pub(super) async fn connect(addr: &str) -> Result<Self, StoreError> {
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))?;
        Ok(Self(Grpc::new(endpoint.connect().await?)))
    }

    pub(super) async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), StoreError> {
        self.call("/etcdserverpb.KV/Put", PutRequest { key, value })
            .await
    }

    /// Reads a key, and returns whether it exists.
    pub(super) async fn get(&mut self, key: Bytes) -> Result<bool, StoreError> {
        let response: RangeResponse = self
            .call("/etcdserverpb.KV/Range", RangeRequest { key })
            .await?;
        Ok(!response.pairs.is_empty())
    }

    async fn call<Req, Resp>(
        &mut self,
        method: &'static str,
        request: Req,
    ) -> Result<Resp, StoreError>
    where
        Req: prost::Message + 'static,
        Resp: prost::Message + Default + 'static,
    {
        self.0.ready().await?;
        let path = PathAndQuery::from_static(method);
        let response = self
            .0
            .unary(Request::new(request), path, ProstCodec::default());
        Ok(response.await?.into_inner())
    }
}
