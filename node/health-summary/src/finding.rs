//! The `Finding` type, which describes one problem in a cluster, and its severity.

use serde::Serialize;

/// How severe a detected problem, or the overall state of the cluster, is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// There is no problem.
    Well,
    /// An operator should investigate, or the state is not known yet.
    Warn,
    /// A zone or node is unreachable, or client requests are being rejected.
    Bad,
}

/// One detected problem, with the recommended action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The severity of the problem.
    pub severity: Severity,
    /// A description of the problem, without a trailing full stop.
    pub what: String,
    /// The recommended action.
    pub advice: String,
    /// The command that performs the recommended action, if there is one.
    pub command: Option<String>,
    /// Set if the command cannot be undone. The console then links to the runbook instead of
    /// offering the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runbook: Option<Runbook>,
    /// The name of the zone or node that has the problem.
    #[serde(skip)]
    pub(crate) place: Option<String>,
}

/// A section of `docs/operations/lost-zone.md` that must be read before an irreversible command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Runbook {
    /// The advice to display instead of the finding's advice and command.
    pub advice: &'static str,
    /// The anchor of the section, such as `lost-zone`.
    pub section: &'static str,
}

impl Finding {
    pub(crate) fn bad(what: String, advice: &str) -> Self {
        Self {
            severity: Severity::Bad,
            what,
            advice: advice.to_owned(),
            command: None,
            runbook: None,
            place: None,
        }
    }

    pub(crate) fn warn(what: String, advice: &str) -> Self {
        Self {
            severity: Severity::Warn,
            ..Self::bad(what, advice)
        }
    }

    pub(crate) fn with_command(self, command: impl Into<String>) -> Self {
        Self {
            command: Some(command.into()),
            ..self
        }
    }

    pub(crate) fn with_runbook(self, advice: &'static str, section: &'static str) -> Self {
        Self {
            runbook: Some(Runbook { advice, section }),
            ..self
        }
    }

    pub(crate) fn with_location(self, place: &str) -> Self {
        Self {
            place: Some(place.to_owned()),
            ..self
        }
    }
}
