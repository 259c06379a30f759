//! One thing that is amiss.

use serde::Serialize;

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Nothing is amiss.
    Well,
    /// Somebody should look at it, or it is not known yet.
    Warn,
    /// Something is away, or refuses clients.
    Bad,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// What has happened, without a full stop.
    pub what: String,
    /// What to do.
    pub advice: String,
    /// What to type for it.
    pub command: Option<String>,
    /// The zone or node that the finding is about.
    #[serde(skip)]
    pub(crate) place: Option<String>,
}

impl Finding {
    pub(crate) fn bad(what: String, advice: &str) -> Self {
        Self {
            severity: Severity::Bad,
            what,
            advice: advice.to_owned(),
            command: None,
            place: None,
        }
    }

    pub(crate) fn warn(what: String, advice: &str) -> Self {
        Self {
            severity: Severity::Warn,
            ..Self::bad(what, advice)
        }
    }

    pub(crate) fn by(self, command: impl Into<String>) -> Self {
        Self {
            command: Some(command.into()),
            ..self
        }
    }

    pub(crate) fn at(self, place: &str) -> Self {
        Self {
            place: Some(place.to_owned()),
            ..self
        }
    }
}
