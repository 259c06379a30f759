//! Addresses the calls on a connection to a node other than the one that receives them (`meridian_proto::proxy`).

use std::io;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, poll_fn};
use meridian_proto::proxy::{
    CLUSTER_ID_KEY, DELIVERED_KEY, METHOD_KEY, NODE_KEY, PATH, REFUSED_KEY,
};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response, Uri};
use tonic::transport::Channel;
use tonic::{ConnectError, Status};

/// The node for which the calls on a connection are meant.
#[derive(Clone, Debug)]
pub(crate) struct ProxyTarget {
    pub(crate) cluster_id: String,
    pub(crate) node: String,
}

/// A connection to a node, or with a `target`, to an endpoint that proxies to it.
#[derive(Clone, Debug)]
pub(crate) struct NodeTransport {
    pub(crate) channel: Channel,
    pub(crate) target: Option<ProxyTarget>,
}

impl NodeTransport {
    pub(crate) async fn send(
        mut self,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        // Every call names its target, because an HTTP/2 balancer may pick another node for each.
        if let Some(target) = &self.target {
            let method = std::mem::replace(request.uri_mut(), Uri::from_static(PATH));
            for (key, value) in [
                (METHOD_KEY, method.path()),
                (NODE_KEY, &target.node),
                (CLUSTER_ID_KEY, &target.cluster_id),
            ] {
                request
                    .headers_mut()
                    .insert(key, value.parse().map_err(not_sent_status)?);
            }
        }

        let sent = async {
            poll_fn(|context| self.channel.poll_ready(context)).await?;
            self.channel.call(request).await
        };
        let response = sent
            .await
            .map_err(|error| Status::from_error(Box::new(error)))?;
        check_gateway(&response)?;
        match self.target.and_then(|_| refusal(&response)) {
            Some(reason) => Err(not_sent_status(io::Error::other(reason))),
            None => Ok(response),
        }
    }
}

/// Fails if a load balancer has responded in place of a node. Its error page is no gRPC message. The
/// request may have reached a node nevertheless.
fn check_gateway(response: &Response<Body>) -> Result<(), Status> {
    let status = response.status();
    if matches!(status.as_u16(), 502..=504) {
        return Err(Status::unavailable(format!(
            "a load balancer responded with HTTP {status}; check that its nodes are ready"
        )));
    }
    Ok(())
}

/// Returns the reason if a proxied call has certainly not reached its target.
fn refusal(response: &Response<Body>) -> Option<String> {
    let headers = response.headers();
    let status =
        Status::from_header_map(headers).filter(|_| !headers.contains_key(DELIVERED_KEY))?;

    headers
        .contains_key(REFUSED_KEY)
        .then(|| status.message().to_owned())
}

pub(crate) fn not_sent_status(cause: impl std::error::Error + Send + Sync + 'static) -> Status {
    Status::from_error(Box::new(ConnectError(Box::new(cause))))
}

impl Service<Request<Body>> for NodeTransport {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_page_of_a_load_balancer_is_retryable_with_an_unknown_outcome() {
        let check = |code| {
            check_gateway(
                &Response::builder()
                    .status(code)
                    .body(Body::empty())
                    .unwrap(),
            )
        };
        for code in [502, 503, 504] {
            let error = crate::Error::from_status(&check(code).unwrap_err());
            assert!(error.is_retryable(), "{error}");
            assert_eq!(error.effect(), crate::Effect::Unknown);
        }
        assert!(check(200).is_ok() && check(404).is_ok());
    }
}
