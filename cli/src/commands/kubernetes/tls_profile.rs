//! The TLS settings of a pod, and whether a pod with other settings can still reach it.
//!
//! The chart applies the same rules in `tls-check.yaml`. It cannot under `helm template`, nor in a rollback.

use serde_json::Value;

/// An empty field is unknown, or does not apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TlsProfile {
    /// The node's `tls` setting.
    pub(super) mode: String,
    pub(super) issuer: String,
    pub(super) trust_bundle: String,
}

impl TlsProfile {
    /// Reads a pod or a pod template.
    pub(super) fn parse(pod: &Value) -> Self {
        let annotation = |key: &str| pod["metadata"]["annotations"][key].as_str();
        // The pods of an earlier chart have no annotation.
        let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
        let implied = if volumes.any(|volume| volume["name"] == "tls") {
            "required"
        } else {
            "off"
        };

        Self {
            mode: annotation("meridian/tls").unwrap_or(implied).to_owned(),
            issuer: annotation("meridian/issuer").unwrap_or_default().to_owned(),
            trust_bundle: annotation("meridian/trust-bundle")
                .unwrap_or_default()
                .to_owned(),
        }
    }

    /// Returns the step that is missing between these settings and `next`, if any.
    pub(super) fn missing_step(&self, next: &Self) -> Option<&'static str> {
        if matches!(
            (&*self.mode, &*next.mode),
            ("off", "required") | ("required", "off")
        ) {
            return Some("first apply a TLS source with tls.allowPlaintext=true");
        }

        let has_new_issuer =
            !self.issuer.is_empty() && !next.issuer.is_empty() && self.issuer != next.issuer;
        let trusts_both = !self.trust_bundle.is_empty() && self.trust_bundle == next.trust_bundle;
        (has_new_issuer && !trusts_both).then_some("first apply tls.trustBundle with the old and the new CA, and keep it while the issuer changes")
    }
}
