//! Drives an unfinished call to completion. This is the only difference between the blocking and
//! asynchronous Python APIs.
//!
//! Blocking code calls [`Pending::wait`]. An event loop task calls [`Pending::step`] until the
//! result is ready. The future is polled on the task's own thread, so any Python callbacks run
//! there, and a cancelled task is never handed a result that it no longer awaits.
//!
//! In both cases, connections and timers run on the Tokio runtime. The call does nothing until the
//! first `wait` or `step`.

use std::pin::{Pin, pin};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::time::timeout;

use crate::errors::CallError;
use crate::runtime::{ProcessLocal, runtime};
use crate::trace::in_current_trace;
use crate::waker::Wakeups;

/// Interval at which a blocking call checks for signals. It bounds the time to react to Ctrl-C.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

type ResultConverter = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type CallFuture = Pin<Box<dyn Future<Output = Result<ResultConverter, CallError>> + Send>>;

/// A client operation that Python has requested and that has not completed yet. Python either
/// blocks on it or polls it from an event loop.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Pending(Mutex<Option<ProcessLocal<CallFuture>>>);

impl Pending {
    pub(crate) fn new<T>(
        future: impl Future<Output = Result<T, CallError>> + Send + 'static,
    ) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let future: CallFuture = Box::pin(async move {
            let value = future.await?;
            let convert: ResultConverter = Box::new(move |py: Python<'_>| value.into_py_any(py));
            Ok(convert)
        });
        Self(Mutex::new(Some(ProcessLocal::new(future))))
    }

    /// Wraps a future that has no result, so that Python receives `None` when it completes.
    pub(crate) fn without_result(
        future: impl Future<Output = Result<(), CallError>> + Send + 'static,
    ) -> Self {
        Self::new(async move {
            future.await?;
            Ok(None::<bool>)
        })
    }

    fn take(&self) -> PyResult<CallFuture> {
        let future = locked(&self.0).take();
        let consumed_error = || {
            PyRuntimeError::new_err(
                "the result of a client operation can be awaited only once: this operation has already finished, or another thread \
                 or task is waiting for it",
            )
        };
        future.ok_or_else(consumed_error)?.into_inner()
    }
}

#[pymethods]
impl Pending {
    /// Blocks until the call completes, and returns its result. Ctrl-C interrupts the wait.
    fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        into_py_result(py, wait_for(py, self.take()?)?)
    }

    /// Polls the call once. If it is complete, returns its result in a 1-tuple.
    ///
    /// Otherwise returns `None`, and `wakeups` receives the id `task` when the call can
    /// make progress.
    fn step(&self, py: Python<'_>, wakeups: &Wakeups, task: u64) -> PyResult<Option<(Py<PyAny>,)>> {
        let _context = runtime(py)?.enter();
        let mut future = self.take()?;
        let waker = wakeups.waker(task);
        let traced = in_current_trace(py, future.as_mut())?;
        match py.detach(|| pin!(traced).poll(&mut Context::from_waker(&waker))) {
            Poll::Ready(result) => Ok(Some((into_py_result(py, result)?,))),
            Poll::Pending => {
                *locked(&self.0) = Some(ProcessLocal::new(future));
                Ok(None)
            }
        }
    }

    /// Cancels the call by dropping its future.
    fn cancel(&self, py: Python<'_>) -> PyResult<()> {
        let _context = runtime(py)?.enter();
        let future = locked(&self.0).take();
        drop(future);
        Ok(())
    }
}

/// Blocks on `future` with the GIL released, until it completes or Ctrl-C interrupts the wait.
pub(crate) fn wait_for<T: Send>(
    py: Python<'_>,
    future: impl Future<Output = T> + Send,
) -> PyResult<T> {
    let runtime = runtime(py)?;
    let _context = runtime.enter();
    let mut future = Box::pin(in_current_trace(py, future)?);
    loop {
        let slice = async { timeout(SIGNAL_CHECK_INTERVAL, future.as_mut()).await };
        match py.detach(|| runtime.block_on(slice)) {
            Ok(result) => return Ok(result),
            Err(_elapsed) => py.check_signals()?,
        }
    }
}

fn into_py_result(
    py: Python<'_>,
    result: Result<ResultConverter, CallError>,
) -> PyResult<Py<PyAny>> {
    match result {
        Ok(convert) => convert(py),
        Err(failure) => Err(failure.into_exception(py)),
    }
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
