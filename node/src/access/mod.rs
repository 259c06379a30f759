//! Authentication, authorization and audit logging of requests.
//!
//! Each request is checked twice. The middleware in this module checks that the caller may call the
//! RPC method (`rpc_policy`). When the message is decoded, `convert` checks the keyspaces and keys
//! that it accesses (`authorize`). The second check cannot be done in the middleware, because the
//! keys are inside the messages, and one stream carries thousands of messages.
//!
//! Certificates are parsed in `connections`. Users and roles are stored by the control group.
//!
//! Invariants:
//! * a method that `rpc_policy` does not list requires an operator;
//! * a rejected call never reaches a service;
//! * long-lived connections and streams are checked against the current users and roles.
//!
//! Start with `authorize` (permissions), then `principal` (who has them), then `login` and
//! `passwords`.

mod audit;
mod bearer;
mod bearers;
mod caller;
mod denials;
mod inside;
mod login;
mod passwords;
mod rights;
mod rules;
mod standing;

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, FutureExt as _};
use http::{HeaderMap, Request, Response};
use tonic::body::Body;
use tower::{Layer, Service};

use crate::connections::Remote;
use crate::convert::Failure;

pub(crate) use bearer::{Bearer, People};
pub(crate) use bearers::Bearers;
pub(crate) use caller::Caller;
pub(crate) use denials::Denials;
pub(crate) use inside::Inside;
pub(crate) use login::{by_password, log_in};
pub(crate) use passwords::Passwords;
pub(crate) use rights::{Held, Rights, Verdict, What};
pub(crate) use standing::while_allowed;

/// Middleware that authenticates and authorizes calls to all gRPC services on a port.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) cluster: Arc<str>,
    pub(crate) people: People,
    pub(crate) passwords: Arc<Passwords>,
}

impl Access {
    /// Returns the principal of the connection on which `request` arrived.
    fn own<B>(&self, request: &Request<B>) -> Bearer {
        match request.extensions().get::<Remote>() {
            Some(remote) => remote.bearers.own(&remote.caller, &self.people),
            None => Bearer::new(Caller::Stranger, &self.people),
        }
    }

    /// Returns the principal of the user whose name and password are in the call's metadata.
    async fn named(&self, remote: Option<Remote>, headers: HeaderMap) -> Result<Bearer, Failure> {
        let remote = remote.ok_or_else(Failure::login_failed)?;
        log_in(&remote, &headers, &self.people, &self.passwords).await
    }

    fn judge(&self, bearer: &Bearer, path: &str) -> Result<(), Failure> {
        let judged = rules::judge(bearer, &self.cluster, path);
        if let Err(failure) = &judged {
            self.people.denials.count(failure.reason());
        }
        judged
    }

    /// Authorizes a request, then passes it to `services` or rejects it. Audited calls are logged
    /// in both cases.
    fn pass<S>(&self, bearer: Bearer, mut request: Request<Body>, mut services: S) -> Passed<S>
    where
        S: Service<Request<Body>, Response = Response<Body>> + Send + 'static,
        S::Future: Send,
        S::Error: Send,
    {
        let judged = self.judge(&bearer, request.uri().path());
        let change = audit::Change::of(request.uri().path());
        let who = change.map(|_| bearer.caller().to_string());
        request.extensions_mut().insert(bearer);
        match (judged, change) {
            (Ok(()), None) => Either::Left(services.call(request)),
            (Err(failure), None) => {
                let refusal = failure.to_status().into_http();
                Either::Right(async { Ok(refusal) }.boxed())
            }
            (judged, Some(change)) => Either::Right(
                audit::carry_out(change, judged, who.unwrap_or_default(), request, services)
                    .boxed(),
            ),
        }
    }
}

/// The future of a response: either directly from the services, or boxed if the middleware
/// authenticates, audits or rejects the call.
type Passed<S> = Either<
    <S as Service<Request<Body>>>::Future,
    BoxFuture<'static, Result<Response<Body>, <S as Service<Request<Body>>>::Error>>,
>;

impl<S> Layer<S> for Access {
    type Service = Guarded<S>;

    fn layer(&self, services: S) -> Guarded<S> {
        Guarded {
            access: self.clone(),
            services,
        }
    }
}

/// The gRPC services, wrapped in the `Access` middleware.
#[derive(Clone, Debug)]
pub(crate) struct Guarded<S> {
    access: Access,
    services: S,
}

impl<S> Service<Request<Body>> for Guarded<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Passed<S>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.services.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let services = self.services.clone();
        // Keep the clone and use the original, because `poll_ready` was called on the original.
        let services = std::mem::replace(&mut self.services, services);
        if !login::is_named(request.headers()) {
            let own = self.access.own(&request);
            return self.access.pass(own, request, services);
        }
        let access = self.access.clone();
        let remote = request.extensions().get::<Remote>().cloned();
        let headers = request.headers().clone();
        let named = async move {
            match access.named(remote, headers).await {
                Ok(bearer) => access.pass(bearer, request, services).await,
                Err(failure) => {
                    access.people.denials.count(failure.reason());
                    Ok(failure.to_status().into_http())
                }
            }
        };
        Either::Right(named.boxed())
    }
}

/// Helpers for tests of code that runs after authentication.
#[cfg(test)]
pub(crate) mod tests {
    use meridian_core::catalog::users::Users;

    use super::bearer::tests::people;
    use super::{Bearer, Caller};

    /// Returns an anonymous principal on a cluster that does not require authentication.
    pub(crate) fn anyone() -> Bearer {
        Bearer::new(Caller::Anyone, &people(Users::default(), false))
    }
}
