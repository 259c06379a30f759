//! In-process access to this node's gRPC services, for a caller that is already authenticated.
//!
//! The requests use no socket, but are authorized and audited like requests from the network.

use std::convert::Infallible;
use std::task::{Context, Poll};

use http::{Request, Response};
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service;

use super::{AccessFuture, AccessLayer, Principal, RemoteInfo};

/// A channel that passes requests directly to this node's services on behalf of one principal.
/// tonic clients use it in place of a connection.
#[derive(Clone, Debug)]
pub(crate) struct InProcessChannel {
    pub(crate) access: AccessLayer,
    pub(crate) services: Routes,
    pub(crate) principal: Principal,
    /// The network connection of the caller on whose behalf the requests are made.
    pub(crate) remote: RemoteInfo,
}

impl Service<Request<Body>> for InProcessChannel {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = AccessFuture<Routes>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        <Routes as Service<Request<Body>>>::poll_ready(&mut self.services, cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.extensions_mut().insert(self.remote.clone());
        let (principal, services) = (self.principal.clone(), self.services.clone());
        self.access.dispatch(principal, request, services)
    }
}
