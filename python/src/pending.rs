//! A call that has not been answered yet: the one thing that blocking and asynchronous Python do differently.
//!
//! Blocking Python calls [`Pending::wait`]. A task of an event loop calls [`Pending::step`] until there is an answer: the call is worked
//! on where the task runs, so whatever it asks of Python is asked there, and a task that is cancelled is not handed what it no longer
//! waits for. Connections and timers are the runtime's either way. Nothing is done before the first of these calls.

use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::time::timeout;

use crate::bell::waker;
use crate::errors::Failure;
use crate::runtime::{Own, runtime};

/// How long Ctrl-C may be waited for.
const SIGNALS_INTERVAL: Duration = Duration::from_millis(50);

type Answer = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Work = Pin<Box<dyn Future<Output = Result<Answer, Failure>> + Send>>;

/// A call that has not been answered yet.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Pending(Mutex<Option<Own<Work>>>);

impl Pending {
    pub(crate) fn new<T>(work: impl Future<Output = Result<T, Failure>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let work: Work = Box::pin(async move {
            let value = work.await?;
            let answer: Answer = Box::new(move |py: Python<'_>| value.into_py_any(py));
            Ok(answer)
        });
        Self(Mutex::new(Some(Own::new(work))))
    }

    /// A call that is answered by `None`.
    pub(crate) fn without_answer(
        work: impl Future<Output = Result<(), Failure>> + Send + 'static,
    ) -> Self {
        Self::new(async move {
            work.await?;
            Ok(None::<bool>)
        })
    }

    fn take(&self) -> PyResult<Work> {
        let work = locked(&self.0).take();
        let over = || {
            PyRuntimeError::new_err(
                "the result of a client operation can be awaited only once: this operation has already finished, or another thread \
                 or task is waiting for it",
            )
        };
        work.ok_or_else(over)?.into_inner()
    }
}

#[pymethods]
impl Pending {
    /// Waits for the answer, or for Ctrl-C.
    fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        answer(py, wait_for(py, self.take()?)?)
    }

    /// Does what can be done at once. The answer, in a tuple; or `None`, and then `wake` is called when there is more to be done, on
    /// whatever thread.
    fn step(&self, py: Python<'_>, wake: Py<PyAny>) -> PyResult<Option<(Py<PyAny>,)>> {
        let _context = runtime(py)?.enter();
        let mut work = self.take()?;
        let waker = waker(py, wake)?;
        match py.detach(|| work.as_mut().poll(&mut Context::from_waker(&waker))) {
            Poll::Ready(done) => Ok(Some((answer(py, done)?,))),
            Poll::Pending => {
                *locked(&self.0) = Some(Own::new(work));
                Ok(None)
            }
        }
    }

    /// Nobody waits for the answer any more.
    fn cancel(&self, py: Python<'_>) -> PyResult<()> {
        let _context = runtime(py)?.enter();
        let work = locked(&self.0).take();
        drop(work);
        Ok(())
    }
}

/// Waits until it is done, or for Ctrl-C.
pub(crate) fn wait_for<T: Send>(
    py: Python<'_>,
    work: impl Future<Output = T> + Send,
) -> PyResult<T> {
    let runtime = runtime(py)?;
    let _context = runtime.enter();
    let mut work = Box::pin(work);
    loop {
        let slice = async { timeout(SIGNALS_INTERVAL, work.as_mut()).await };
        match py.detach(|| runtime.block_on(slice)) {
            Ok(done) => return Ok(done),
            Err(_elapsed) => py.check_signals()?,
        }
    }
}

fn answer(py: Python<'_>, done: Result<Answer, Failure>) -> PyResult<Py<PyAny>> {
    match done {
        Ok(answer) => answer(py),
        Err(failure) => Err(failure.raise(py)),
    }
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
