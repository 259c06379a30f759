//! The warnings of `kv status` about a node's TLS certificate and about plaintext connections.

use std::time::{Duration, SystemTime};

use meridian_client::proto::admin::v1 as wire;

use crate::human_format;

/// A certificate that expires within this period gets a warning.
const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);

/// Returns one line for each TLS problem of a node.
pub(in crate::commands) fn warnings(
    node: &str,
    status: &wire::StatusResponse,
    now: SystemTime,
) -> Vec<String> {
    let mut lines = Vec::new();
    if status.tls == "both" {
        lines.push(format!(
            "\n{node}: accepts plaintext connections as well as TLS. Once all nodes and clients use TLS, set tls = \"required\""
        ));
    }
    if !status.certificate_trouble.is_empty() {
        let problem = &status.certificate_trouble;
        lines.push(format!(
            "\n{node}: the TLS certificate file is unusable: {problem}"
        ));
    }
    if status.certificate_ends_ms > 0 {
        let expiry = SystemTime::UNIX_EPOCH + Duration::from_millis(status.certificate_ends_ms);
        let remaining = expiry.duration_since(now).unwrap_or_default();
        if remaining < EXPIRY_WARNING {
            let remaining = human_format::age(remaining);
            lines.push(format!(
                "\n{node}: the TLS certificate expires in {remaining}. Renew it with `kv certs node {node}`, which also warns if the CA \
                 expires soon"
            ));
        }
    }
    lines
}

/// Returns a warning if roles and deletions of users can be bypassed with a certificate for another name.
pub(super) fn open_cluster(status: &wire::StatusResponse) -> Option<&'static str> {
    (status.has_users() && status.grants == "by-certificate" && status.tls != "off").then_some(
        "warning: the cluster has users, but a certificate whose name is not a user can still read and write every key. To deny it, \
         create a user for each application, then set grants = \"required\" on every node",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_and_expiring_or_unusable_certificates_get_warnings() {
        let now = SystemTime::UNIX_EPOCH + EXPIRY_WARNING;
        let output = |tls: &str, expiry: Duration| {
            let status = wire::StatusResponse {
                tls: tls.to_owned(),
                certificate_ends_ms: u64::try_from(expiry.as_millis()).unwrap(),
                ..wire::StatusResponse::default()
            };
            warnings("n1", &status, now).concat()
        };
        assert_eq!(output("off", Duration::ZERO), "");
        assert_eq!(output("required", 2 * EXPIRY_WARNING), "");
        assert!(output("both", 2 * EXPIRY_WARNING).contains("plaintext"));
        assert!(output("required", EXPIRY_WARNING * 3 / 2).contains("`kv certs node n1`"));
        let status = wire::StatusResponse {
            certificate_trouble: "another CA made it".to_owned(),
            ..wire::StatusResponse::default()
        };
        assert!(warnings("n1", &status, now).concat().contains("another CA"));
    }
}
