//! Passes the `traceparent` of `meridian.trace` to the Rust client.

use futures::future::Either;
use meridian_client::Traceparent;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

use crate::errors::CallError;

/// A validated `traceparent`.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Trace(Traceparent);

#[pymethods]
impl Trace {
    #[new]
    fn new(py: Python<'_>, traceparent: &str) -> PyResult<Self> {
        let parsed = traceparent.parse::<Traceparent>();
        parsed
            .map(Self)
            .map_err(|error| CallError::from(error).into_exception(py))
    }
}

/// Returns `future` in the scope of the trace that the calling thread or asyncio task has set, if any.
pub(crate) fn in_current_trace<F: Future>(
    py: Python<'_>,
    future: F,
) -> PyResult<impl Future<Output = F::Output> + use<F>> {
    static GET_CURRENT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

    let current = GET_CURRENT
        .import(py, "meridian.tracing", "current_trace")?
        .call0()?;
    Ok(if current.is_none() {
        Either::Right(future)
    } else {
        Either::Left(current.cast::<Trace>()?.get().0.scope(future))
    })
}
