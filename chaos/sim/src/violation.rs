//! The violation of a guarantee, with the details that help to diagnose it.

/// A violation of a guarantee that a checker detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The one-word name of the checker, which appears in the line that reproduces the failure.
    pub check: &'static str,
    /// A one-line description of the problem.
    pub message: String,
    /// The time at which the violation was detected, in virtual nanoseconds.
    pub at_ns: u64,
    /// The client operations and replicated writes involved, one per line.
    pub details: Vec<String>,
}

/// The result of checking a guarantee: `Ok` if it held, or else the violation.
pub type CheckerResult = Result<(), Box<Violation>>;

impl Violation {
    /// Creates a violation without details.
    pub fn new(check: &'static str, at_ns: u64, message: String) -> Box<Self> {
        Box::new(Self {
            check,
            message,
            at_ns,
            details: Vec::new(),
        })
    }

    /// Returns the violation with `details` appended.
    pub fn with_details(mut self: Box<Self>, details: Vec<String>) -> Box<Self> {
        self.details.extend(details);
        self
    }
}
