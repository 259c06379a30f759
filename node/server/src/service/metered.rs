//! The middleware of the `Kv` and `Readers` services that accounts for each call: it names the client for the usage
//! reports, and counts the memory of the request and the response.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{Request, Response};
use meridian_proto::trace::{TRACEPARENT_KEY, trace_id};
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use super::request_body::RequestMessages;
use super::response_body;
use crate::access::{Principal, RemoteInfo};
use crate::api_error::ApiError;
use crate::memory::ClientBuffers;
use crate::usage::RequestSource;

/// A gRPC service whose calls are accounted for. The access layer must have authenticated them.
#[derive(Clone, Debug)]
pub struct Metered<S> {
    service: S,
    client_buffers: Arc<ClientBuffers>,
}

impl<S> Metered<S> {
    /// Wraps `service`.
    pub fn new(service: S, client_buffers: &Arc<ClientBuffers>) -> Self {
        Self {
            service,
            client_buffers: Arc::clone(client_buffers),
        }
    }
}

impl<S: NamedService> NamedService for Metered<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Metered<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let extensions = request.extensions();
        let Some((remote, principal)) = extensions
            .get::<RemoteInfo>()
            .zip(extensions.get::<Principal>())
        else {
            return Box::pin(async { Ok(ApiError::login_failed().to_status().into_http()) });
        };

        let is_operate = request.uri().path().ends_with("/Operate");

        // W3C Trace Context requires that a malformed header is ignored.
        let trace = request
            .headers()
            .get(TRACEPARENT_KEY)
            .and_then(|value| trace_id(value.to_str().ok()?));
        let source = RequestSource::grpc(principal, remote.address, trace);
        let account = self.client_buffers.open_account(remote.eviction.clone());
        request.extensions_mut().insert(Arc::clone(&account));

        let messages = RequestMessages::new(std::mem::take(request.body_mut()), &account);
        if is_operate {
            messages.attach_to(request.extensions_mut());
        } else {
            *request.body_mut() = messages.into_body();
        }

        let response = RequestSource::scope(Some(source), self.service.call(request));
        Box::pin(async move { Ok(response_body::charge_to(account, response.await?)) })
    }
}
