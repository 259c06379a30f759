//! Where each request meets its user: who is at the other end, what that one may do, and what stands in the log of it.
//!
//! Two looks at each request: at the door, what the call as a whole needs (`rules`); and where its message is read, what it is about
//! (`rights`, asked by `convert`, as keys are in messages, thousands of them on one stream).
//!
//! What it is not: it reads no certificate (`connections` does), and keeps no users (the control group does).
//!
//! Invariants: a call that `rules` does not know is an operator's; a refused call reaches no service; whoever is served for long is
//! judged by users and roles as they are now.
//!
//! Read `rights`, then `bearer` (whose they are), then `login` and `passwords`.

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

/// The door in front of all services of a port.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) cluster: Arc<str>,
    pub(crate) people: People,
    pub(crate) passwords: Arc<Passwords>,
}

impl Access {
    /// Whoever has made the connection.
    fn own<B>(&self, request: &Request<B>) -> Bearer {
        match request.extensions().get::<Remote>() {
            Some(remote) => remote.bearers.own(&remote.caller, &self.people),
            None => Bearer::new(Caller::Stranger, &self.people),
        }
    }

    /// Whoever is named in the call itself.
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

    /// Lets a request through to the services, or refuses it.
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

/// The answer of services, or one in their place.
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

/// Services behind the door.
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
        // The one that was asked whether it is ready.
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

/// For tests of what comes after.
#[cfg(test)]
pub(crate) mod tests {
    use meridian_core::catalog::users::Users;

    use super::bearer::tests::people;
    use super::{Bearer, Caller};

    /// Somebody, where nobody is asked who they are.
    pub(crate) fn anyone() -> Bearer {
        Bearer::new(Caller::Anyone, &people(Users::default(), false))
    }
}
