//! Sends single requests to one node and measures their latency. A request is never retried or sent
//! to another node.

use std::time::{Duration, Instant};

use meridian_client::Error;
use meridian_client::proto::kv::v1 as wire;
use tonic::transport::Channel;
use wire::kv_client::KvClient;

use super::markdown_table::ms;

/// The latency and the result of one request.
pub(super) type TimedResult<T> = (Duration, Result<T, Error>);

/// Formats the outcome and the latency of a request.
pub(super) fn format_result<T>((latency, result): &TimedResult<T>) -> String {
    match result {
        Ok(_) => format!("succeeded in {}", ms(*latency)),
        Err(error) => format!("{} after {}", error.reason(), ms(*latency)),
    }
}

/// A client of one node that measures the latency of each request and never retries it. It sends
/// requests as a client in the node's zone would.
#[derive(Clone, Debug)]
pub(super) struct TimedClient {
    client: KvClient<Channel>,
    deadline: Duration,
}

impl TimedClient {
    pub(super) async fn connect(addr: &str, deadline: Duration) -> Result<Self, String> {
        let endpoint = Channel::from_shared(format!("http://{addr}"));
        let channel = endpoint.map_err(|error| error.to_string())?.connect().await;
        let client = KvClient::new(channel.map_err(|error| error.to_string())?);
        Ok(Self { client, deadline })
    }

    fn with_deadline<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(self.deadline);
        request
    }

    pub(super) async fn put(
        &self,
        keyspace: &str,
        key: &str,
        value: &str,
    ) -> TimedResult<wire::Receipt> {
        let put = wire::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..wire::Put::default()
        };
        let request = self.with_deadline(wire::PutRequest {
            keyspace: keyspace.to_owned(),
            put: Some(put),
        });
        let start = Instant::now();
        let result = self.client.clone().put(request).await;
        let result = result
            .map(|written| written.into_inner().receipt.unwrap_or_default())
            .map_err(|status| Error::from_status(&status));
        (start.elapsed(), result)
    }

    pub(super) async fn get(
        &self,
        keyspace: &str,
        key: &str,
        level: wire::ReadLevel,
    ) -> TimedResult<wire::GetResponse> {
        let get = wire::Get {
            key: key.to_owned().into(),
            level: Some(level),
            ..wire::Get::default()
        };
        let request = self.with_deadline(wire::GetRequest {
            keyspace: keyspace.to_owned(),
            get: Some(get),
        });
        let start = Instant::now();
        let result = self.client.clone().get(request).await;
        let result = result
            .map(tonic::Response::into_inner)
            .map_err(|status| Error::from_status(&status));
        (start.elapsed(), result)
    }
}

/// Builds the consistency level of a read from a `kind` that takes no parameter, such as
/// linearizable or eventual.
pub(super) fn read_level_of(kind: wire::read_level::Kind) -> wire::ReadLevel {
    wire::ReadLevel {
        kind: kind.into(),
        ..wire::ReadLevel::default()
    }
}
