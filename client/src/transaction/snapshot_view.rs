//! Views: read-only snapshots of a whole keyspace, held open by the nodes of the client's zone.
//!
//! A view takes no locks, and writers do not abort it. It is lost when it expires or when a
//! node that holds part of it stops. Data that was read before the loss remains valid.

use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use meridian_proto::kv::v1::kv_client::KvClient;
use wire::operation::Operation;
use wire::outcome::Outcome;

use crate::calls::client::{Client, SharedClientState, wrong_result_type};
use crate::calls::unary_calls::{self, CallTarget, NodeChoice, UnaryAttempt};
use crate::keys::key_operations::copy_bytes;
use crate::keys::scan::Scan;
use crate::values::entry::Entry;
use crate::values::error::Error;
use crate::values::index_query::IndexQuery;
use crate::values::options::{ScanQuery, millis};
use crate::values::results::Versions;

/// A consistent, read-only snapshot of a keyspace. It takes no locks, and is closed when
/// dropped. Opening it briefly delays the responses to other requests in the keyspace.
///
/// Reads fail with `VIEW_LOST` after the view has expired or a node that holds part of it has
/// stopped.
pub struct View {
    client: Client,
    token: Bytes,
    open_max: Duration,
    closed: bool,
}

impl Client {
    /// Opens a snapshot of the keyspace in the client's zone. It includes every write that the zone
    /// acknowledged before the call.
    pub async fn view(&self) -> Result<View, Error> {
        let opened = open(self.inner(), self.keyspace_name()).await?;
        Ok(View {
            client: self.waiting_for_rate_limit(),
            token: opened.view,
            open_max: Duration::from_millis(u64::from(opened.open_ms_max)),
            closed: false,
        })
    }
}

impl View {
    /// Returns the maximum time for which the nodes keep this snapshot open.
    pub const fn open_max(&self) -> Duration {
        self.open_max
    }

    /// Returns the token that identifies this snapshot in protobuf requests. Any node of the
    /// client's zone accepts it.
    pub const fn token(&self) -> &Bytes {
        &self.token
    }

    /// Reads a key as it was when this snapshot was opened.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Versions, Error> {
        let entry = self.read(copy_bytes(key)).await?;
        Ok(entry.versions)
    }

    /// Reads a key like [`View::get`], but includes expiry times and map fields.
    pub async fn entry(&self, key: impl AsRef<[u8]>) -> Result<Entry, Error> {
        self.read(copy_bytes(key)).await
    }

    async fn read(&self, key: Bytes) -> Result<Entry, Error> {
        let operation = Operation::Get(wire::Get {
            key: key.clone(),
            view: self.token.clone(),
            ..wire::Get::default()
        });
        let (outcome, via) = self.client.operate_with_node(operation).await?;
        let Outcome::Get(mut get) = outcome else {
            return Err(wrong_result_type());
        };
        get.served_by.get_or_insert_with(|| via.as_ref().clone());
        Ok(Entry::from_wire(key, get))
    }

    /// Scans keys in order, as they were when this snapshot was opened.
    ///
    /// The read level of the query is ignored. The view must stay open until the last page has been
    /// fetched.
    pub fn scan(&self, query: ScanQuery) -> Scan {
        Scan::from_view(&self.client, query, self.token.clone())
    }

    /// Queries a secondary index like [`Client::query`], as it was when this snapshot was opened. The read level of the
    /// query is ignored.
    pub fn query(&self, query: IndexQuery) -> Scan {
        Scan::of_index(&self.client, query, self.token.clone())
    }

    /// Closes the snapshot. If the call fails, the nodes release the snapshot when it expires.
    pub async fn close(mut self) -> Result<(), Error> {
        self.closed = true;
        close(&self.client, self.token.clone()).await
    }
}

impl Drop for View {
    fn drop(&mut self) {
        if self.closed {
            return;
        }
        let client = self.client.clone();
        let token = std::mem::take(&mut self.token);
        // No request can be sent outside a Tokio runtime. In that case, the nodes release the view
        // when it expires.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn(async move {
                if let Err(error) = close(&client, token).await {
                    tracing::debug!(%error, "failed to close a read-only snapshot; the nodes release it when it expires");
                }
            }));
        }
    }
}

async fn open(
    inner: &Arc<SharedClientState>,
    keyspace: &str,
) -> Result<wire::ViewOpenResponse, Error> {
    let call = |attempt: UnaryAttempt| async move {
        let request = attempt.request(wire::ViewOpenRequest {
            keyspace: attempt.keyspace.clone(),
            deadline_ms: millis(attempt.timeout).saturating_as::<u32>().max(1),
        });
        let request = crate::connection::link::with_forwarding(request, inner.forward);
        KvClient::new(attempt.channel).view_open(request).await
    };
    unary_calls::call_with_retries(inner, "", CallTarget::AnyZone(keyspace), call).await
}

/// Sends one request to close the read-only snapshot whose token is `view`. It is not retried,
/// because the snapshot expires anyway.
pub(crate) async fn close(client: &Client, view: Bytes) -> Result<(), Error> {
    let inner = client.inner();
    let call = |attempt: UnaryAttempt| async move {
        let request = attempt.request(wire::ViewCloseRequest { view });
        KvClient::new(attempt.channel).view_close(request).await
    };
    let choice = NodeChoice {
        name: "",
        rotation: inner.next_rotation(),
        target: CallTarget::AnyZone(client.keyspace_name()),
    };
    unary_calls::call_once(inner, choice, inner.timeout, call)
        .await
        .map(drop)
}
