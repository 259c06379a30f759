//! Authentication, authorization and audit logging of requests.
//!
//! Each request is checked twice. The middleware in this module checks that the caller may call the
//! RPC method (`rpc_policy`). When the message is decoded, `convert` checks the keyspaces and keys
//! that it accesses (`authorize`). The second check cannot be done in the middleware, because the
//! keys are inside the messages, and one stream carries thousands of messages.
//!
//! Certificates are parsed in `connections`. Users and roles are part of the replicated cluster
//! metadata.
//!
//! Invariants:
//! * a method that `rpc_policy` does not list requires an operator;
//! * a rejected call never reaches a service;
//! * long-lived connections and streams are checked against the current users and roles.
//!
//! Start with `authorize` (permissions), then `principal` (who has them), then `login` and
//! `passwords`.

mod audit;
mod authorize;
mod caller;
mod connection_principals;
pub mod console_sessions;
mod denials;
mod in_process;
mod login;
mod passwords;
mod principal;
mod proxied_caller;
mod proxy_route;
mod rejection_counters;
mod remote_info;
mod rpc_policy;
mod stream_revocation;

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, Either, FutureExt as _};
use http::{HeaderMap, Request, Response};
use tonic::body::Body;
use tower::{Layer, Service};

use crate::api_error::ApiError;

pub(crate) use authorize::{Authorized, RolePermissions};
pub use authorize::{Permissions, ProtectedResource};
pub(crate) use caller::Caller;
pub use denials::DenialRecorder;
pub(crate) use in_process::InProcessChannel;
pub(crate) use login::log_in;
pub use login::log_in_with_password;
pub use passwords::PasswordService;
pub use principal::{Principal, UserDirectory};
pub(crate) use proxied_caller::ProxiedCaller;
pub(crate) use proxy_route::ProxyRoute;
pub(crate) use rejection_counters::{RejectionCounters, RejectionReason};
pub use remote_info::RemoteInfo;
pub(crate) use stream_revocation::while_authorized;

/// Middleware that authenticates and authorizes calls to all gRPC services on a port.
#[derive(Clone, Debug)]
pub struct AccessLayer {
    /// The name of the cluster, which a client certificate must carry.
    pub cluster: Arc<str>,
    /// The users and roles.
    pub directory: UserDirectory,
    /// Verifies passwords.
    pub passwords: Arc<PasswordService>,
}

impl AccessLayer {
    /// Returns the principal (caller and permissions) for a request that carries no password. It is
    /// determined by the client certificate, if any, of the connection on which `request` arrived.
    fn connection_principal<B>(&self, request: &Request<B>) -> Principal {
        match request.extensions().get::<RemoteInfo>() {
            Some(remote) => remote
                .principals
                .connection_principal(&remote.caller, &self.directory),
            None => Principal::new(Caller::NoCertificate, &self.directory),
        }
    }

    /// Verifies the user name and password in a call's metadata, and returns that user as a
    /// principal (a caller with its permissions).
    async fn authenticate(
        &self,
        remote: Option<RemoteInfo>,
        headers: HeaderMap,
    ) -> Result<Principal, ApiError> {
        let remote = remote.ok_or_else(ApiError::login_failed)?;
        log_in(&remote, &headers, &self.directory, &self.passwords).await
    }

    fn authorize(&self, principal: &Principal, path: &str) -> Result<(), ApiError> {
        let authorization = rpc_policy::authorize_call(principal, &self.cluster, path);
        if let Err(error) = &authorization {
            self.directory.denials.count(error.reason());
        }
        authorization
    }

    /// Authorizes a request, then passes it to `services` or rejects it. Audited calls are logged
    /// in both cases.
    fn dispatch<S>(
        &self,
        principal: Principal,
        mut request: Request<Body>,
        mut services: S,
    ) -> AccessFuture<S>
    where
        S: Service<Request<Body>, Response = Response<Body>> + Send + 'static,
        S::Future: Send,
        S::Error: Send,
    {
        let authorization = self.authorize(&principal, request.uri().path());
        let audited = audit::AuditedMethod::from_path(request.uri().path());
        let who = audited.map(|_| principal.caller().to_string());
        request.extensions_mut().insert(principal);
        match (authorization, audited) {
            (Ok(()), None) => Either::Left(services.call(request)),
            (Err(error), None) => {
                let rejection = error.to_status().into_http();
                Either::Right(async { Ok(rejection) }.boxed())
            }
            (authorization, Some(audited)) => Either::Right(
                audit::execute_and_log(
                    audited,
                    authorization,
                    who.unwrap_or_default(),
                    request,
                    services,
                )
                .boxed(),
            ),
        }
    }
}

/// The future of a response: either directly from the services, or boxed if the middleware
/// authenticates, audits or rejects the call.
type AccessFuture<S> = Either<
    <S as Service<Request<Body>>>::Future,
    BoxFuture<'static, Result<Response<Body>, <S as Service<Request<Body>>>::Error>>,
>;

impl<S> Layer<S> for AccessLayer {
    type Service = AccessService<S>;

    fn layer(&self, services: S) -> AccessService<S> {
        AccessService {
            access: self.clone(),
            services,
        }
    }
}

/// The gRPC services, wrapped in the middleware that authenticates and authorizes each call.
#[derive(Clone, Debug)]
pub struct AccessService<S> {
    access: AccessLayer,
    services: S,
}

impl<S> Service<Request<Body>> for AccessService<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = AccessFuture<S>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.services.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let services = self.services.clone();
        // Keep the clone and use the original, because `poll_ready` was called on the original.
        let services = std::mem::replace(&mut self.services, services);
        if !login::has_credentials(request.headers()) {
            let peer = self.access.connection_principal(&request);
            return self.access.dispatch(peer, request, services);
        }
        let access = self.access.clone();
        let remote = request.extensions().get::<RemoteInfo>().cloned();
        let headers = request.headers().clone();
        let future = async move {
            match access.authenticate(remote, headers).await {
                Ok(principal) => access.dispatch(principal, request, services).await,
                Err(error) => {
                    access.directory.denials.count(error.reason());
                    Ok(error.to_status().into_http())
                }
            }
        };
        Either::Right(future.boxed())
    }
}

/// Helpers for tests of code that runs after authentication.
#[cfg(test)]
pub(crate) mod tests {
    use meridian_core::catalog::users::Users;

    use super::principal::tests::directory_with;
    use super::{Caller, Principal};

    /// Returns an anonymous principal on a cluster that does not require authentication.
    pub(crate) fn anonymous() -> Principal {
        Principal::new(Caller::Anonymous, &directory_with(Users::default(), false))
    }
}
