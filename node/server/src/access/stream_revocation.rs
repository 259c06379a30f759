//! Ends response streams when the client loses the permission to read them.

use std::pin::Pin;

use futures::stream::unfold;
use futures::{Stream, StreamExt as _};
use tokio::sync::watch;
use tonic::Status;

use super::authorize::Permissions;
use super::principal::Principal;
use crate::api_error::ApiError;
use crate::cluster::access_rules::AccessRules;

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

struct RevocableStream<T, J> {
    stream: ResponseStream<T>,
    principal: Principal,
    changes: watch::Receiver<AccessRules>,
    authorize: J,
    revoked: bool,
}

/// Wraps `stream` so that `authorize` runs again whenever the access rules change.
///
/// If `authorize` fails, the stream returns its error and ends, without delivering the items that
/// are still pending.
pub(crate) fn while_authorized<T: 'static>(
    principal: Principal,
    stream: ResponseStream<T>,
    authorize: impl Fn(&Permissions) -> Result<(), ApiError> + Send + 'static,
) -> ResponseStream<T> {
    let state = RevocableStream {
        stream,
        changes: principal.watch_rules(),
        principal,
        authorize,
        revoked: false,
    };
    Box::pin(unfold(state, |mut state| async move {
        state.next().await.map(|item| (item, state))
    }))
}

impl<T, J: Fn(&Permissions) -> Result<(), ApiError>> RevocableStream<T, J> {
    async fn next(&mut self) -> Option<Result<T, Status>> {
        while !self.revoked {
            tokio::select! {
                biased;
                Ok(()) = self.changes.changed() => {
                    if let Err(failure) = (self.authorize)(&self.principal.permissions()) {
                        self.revoked = true;
                        return Some(Err(failure.to_status()));
                    }
                }
                item = self.stream.next() => return item,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::stream::pending;
    use meridian_core::catalog::users::{Permission, Users};
    use meridian_tls::{Identity, Role};

    use super::*;
    use crate::access::principal::tests::{
        directory_with, rules_with, user_with_roles, users_with,
    };
    use crate::access::{Caller, ProtectedResource, UserDirectory};

    #[tokio::test]
    async fn stream_ends_when_its_permission_is_revoked() {
        let (users, receiver) = watch::channel(rules_with(users_with(
            "alice",
            user_with_roles(&["reader"]),
        )));
        let directory = UserDirectory {
            rules: receiver,
            ..directory_with(Users::default(), false)
        };
        let alice = Identity::new("demo", Role::User, "alice").unwrap();
        let principal = Principal::new(Caller::Certificate(Arc::new(alice)), &directory);
        let items = futures::stream::iter([Ok(1), Ok(2)]).chain(pending());
        let authorize = |permissions: &Permissions| {
            permissions
                .authorize(Permission::Read, ProtectedResource::Cluster)
                .map(drop)
        };
        let mut stream = while_authorized(principal, Box::pin(items), authorize);
        assert_eq!(stream.next().await.unwrap().unwrap(), 1);
        users.send_replace(rules_with(Users {
            revision: 2,
            ..users_with("alice", user_with_roles(&["writer"]))
        }));
        assert_eq!(
            stream.next().await.unwrap().unwrap(),
            2,
            "a writer reads, too"
        );
        users.send_replace(rules_with(Users {
            revision: 3,
            ..users_with("alice", user_with_roles(&[]))
        }));
        let status = stream.next().await.unwrap().unwrap_err();
        assert_eq!(status.code(), tonic::Code::PermissionDenied);
        assert!(stream.next().await.is_none());
    }
}
