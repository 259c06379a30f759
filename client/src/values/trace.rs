//! Attaches a W3C `traceparent` to the requests of a task.

use std::str::FromStr;
use std::sync::Arc;

use meridian_proto::trace::{TRACEPARENT_SEPARATOR, trace_id};

use crate::values::error::Error;

tokio::task_local! {
    static CURRENT: Traceparent;
}

/// The `traceparent` of a distributed trace. If a request in its scope is slow, `kv slowlog` prints the trace id.
///
/// ```no_run
/// # async fn example(users: meridian_client::Keyspace, header: &str) -> Result<(), meridian_client::Error> {
/// let trace: meridian_client::Traceparent = header.parse()?;
/// trace.scope(users.put("user/7", "Ada")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Traceparent(Arc<str>);

impl Traceparent {
    /// Runs `future`, and sends this `traceparent` with its requests. Tasks that it spawns do not inherit it.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), future)
    }
}

impl FromStr for Traceparent {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        trace_id(text).map(|_| Self(text.into())).ok_or_else(|| {
            Error::invalid(format!(
                "invalid traceparent {text:?}: expected 00-TRACE-PARENT-FLAGS, with 32, 16 and 2 hexadecimal digits in lower \
                 case, and ids that are not 0"
            ))
        })
    }
}

/// Returns the name of `keyspace` with the running task's `traceparent`, if it has one.
pub(crate) fn traced_keyspace(keyspace: &str) -> Option<Arc<str>> {
    CURRENT
        .try_with(|trace| format!("{keyspace}{TRACEPARENT_SEPARATOR}{}", trace.0).into())
        .ok()
}

/// Returns the running task's `traceparent`.
pub(crate) fn current() -> Option<Arc<str>> {
    CURRENT.try_with(|trace| Arc::clone(&trace.0)).ok()
}
