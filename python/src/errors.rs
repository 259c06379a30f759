//! Converts client errors to Python exceptions. The exception classes are defined in
//! `meridian/errors.py`.

use std::collections::BTreeMap;

use meridian_client::{Error, ErrorKind};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

/// The reason why a call from Python failed: an error of the Rust client, or a Python exception.
pub(crate) enum CallError {
    /// The Rust client returned an error.
    Client(Error),
    /// A Python callback raised an exception, or the Python API was misused.
    Python(PyErr),
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

impl From<PyErr> for CallError {
    fn from(error: PyErr) -> Self {
        Self::Python(error)
    }
}

/// The keyword arguments from which `meridian.errors.error_of` builds an exception.
#[derive(IntoPyObject)]
struct ErrorFields {
    kind: &'static str,
    reason: String,
    message: String,
    effect: &'static str,
    retry: bool,
    retry_after_ms: Option<u64>,
    op_id: Option<String>,
    details: BTreeMap<String, String>,
}

impl CallError {
    /// Converts the failure to the Python exception to raise.
    pub(crate) fn into_exception(self, py: Python<'_>) -> PyErr {
        match self {
            Self::Python(error) => error,
            Self::Client(error) => build_exception(py, &error)
                .map_or_else(|build_error| build_error, PyErr::from_value),
        }
    }
}

/// An error that is returned to Python as an exception object instead of being raised, such as the
/// error of one write in a batch.
pub(crate) struct ErrorValue(pub(crate) Error);

impl<'py> IntoPyObject<'py> for ErrorValue {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        build_exception(py, &self.0)
    }
}

fn build_exception<'py>(py: Python<'py>, error: &Error) -> PyResult<Bound<'py, PyAny>> {
    static ERROR_FACTORY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let fields = ErrorFields {
        kind: kind_name(error.kind()),
        reason: error.reason().to_owned(),
        message: error.message().to_owned(),
        effect: error.effect().as_str(),
        retry: error.is_retryable(),
        retry_after_ms: error.retry_after().map(crate::results::millis),
        op_id: error.op_id().map(|op_id| op_id.to_string()),
        details: error.metadata().clone(),
    };
    let factory = ERROR_FACTORY.import(py, "meridian.errors", "error_of")?;
    factory.call((), Some(&fields.into_pyobject(py)?))
}

const fn kind_name(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::InvalidArgument => "invalid",
        ErrorKind::NotFound => "not_found",
        ErrorKind::AlreadyExists => "exists",
        ErrorKind::ConditionNotMet => "condition",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Exhausted => "exhausted",
        ErrorKind::Refused => "refused",
        ErrorKind::Corruption => "corruption",
        ErrorKind::Internal => "internal",
    }
}
