//! Ends response streams when the client loses the permission to read them.

use std::pin::Pin;
use std::sync::Arc;

use futures::stream::unfold;
use futures::{Stream, StreamExt as _};
use meridian_core::catalog::users::Users;
use tokio::sync::watch;
use tonic::Status;

use super::bearer::Bearer;
use super::rights::Rights;
use crate::convert::Failure;

type Items<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

struct Standing<T, J> {
    stream: Items<T>,
    bearer: Bearer,
    changes: watch::Receiver<Arc<Users>>,
    judge: J,
    over: bool,
}

/// Wraps `stream` so that `authorize` runs again whenever users or roles change.
///
/// If `authorize` fails, the stream returns its error and ends, without delivering the items that
/// are still pending.
pub(crate) fn while_allowed<T: 'static>(
    bearer: Bearer,
    stream: Items<T>,
    judge: impl Fn(&Rights) -> Result<(), Failure> + Send + 'static,
) -> Items<T> {
    let standing = Standing {
        stream,
        changes: bearer.watch(),
        bearer,
        judge,
        over: false,
    };
    Box::pin(unfold(standing, |mut standing| async move {
        standing.next().await.map(|item| (item, standing))
    }))
}

impl<T, J: Fn(&Rights) -> Result<(), Failure>> Standing<T, J> {
    async fn next(&mut self) -> Option<Result<T, Status>> {
        while !self.over {
            tokio::select! {
                biased;
                Ok(()) = self.changes.changed() => {
                    if let Err(failure) = (self.judge)(&self.bearer.rights()) {
                        self.over = true;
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
    use futures::stream::pending;
    use meridian_core::catalog::users::Right;
    use meridian_tls::{Identity, Role};

    use super::*;
    use crate::access::bearer::tests::{having, named, people};
    use crate::access::{Caller, People, What};

    #[tokio::test]
    async fn a_stream_ends_when_its_right_is_taken_away() {
        let (users, known) = watch::channel(Arc::new(named("alice", having(&["reader"]))));
        let people = People {
            users: known,
            ..people(Users::default(), false)
        };
        let alice = Identity::new("demo", Role::User, "alice").unwrap();
        let bearer = Bearer::new(Caller::Known(Arc::new(alice)), &people);
        let waiting = futures::stream::iter([Ok(1), Ok(2)]).chain(pending());
        let judge = |rights: &Rights| rights.judge(Right::Read, What::Everything).map(drop);
        let mut stream = while_allowed(bearer, Box::pin(waiting), judge);
        assert_eq!(stream.next().await.unwrap().unwrap(), 1);
        users.send_replace(Arc::new(Users {
            revision: 2,
            ..named("alice", having(&["writer"]))
        }));
        assert_eq!(
            stream.next().await.unwrap().unwrap(),
            2,
            "a writer reads, too"
        );
        users.send_replace(Arc::new(Users {
            revision: 3,
            ..named("alice", having(&[]))
        }));
        let refused = stream.next().await.unwrap().unwrap_err();
        assert_eq!(refused.code(), tonic::Code::PermissionDenied);
        assert!(stream.next().await.is_none());
    }
}
