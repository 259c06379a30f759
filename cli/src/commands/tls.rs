//! The warnings of `kv status` about a node's TLS certificate and about plaintext connections.

use std::time::{Duration, SystemTime};

use meridian_client::proto::admin::v1 as wire;

use crate::human;

/// A certificate that expires within this period gets a warning.
const ENDS_SOON: Duration = Duration::from_hours(14 * 24);

/// Returns one line for each TLS problem of a node.
pub(super) fn warnings(node: &str, status: &wire::StatusResponse, now: SystemTime) -> Vec<String> {
    let mut lines = Vec::new();
    if status.tls == "both" {
        lines.push(format!(
            "\n{node}: accepts plaintext connections as well as TLS. Once all nodes and clients use TLS, set tls = \"required\""
        ));
    }
    if !status.certificate_trouble.is_empty() {
        let trouble = &status.certificate_trouble;
        lines.push(format!(
            "\n{node}: the TLS certificate file is unusable: {trouble}"
        ));
    }
    if status.certificate_ends_ms > 0 {
        let ends = SystemTime::UNIX_EPOCH + Duration::from_millis(status.certificate_ends_ms);
        let left = ends.duration_since(now).unwrap_or_default();
        if left < ENDS_SOON {
            let left = human::age(left);
            lines.push(format!(
                "\n{node}: the TLS certificate expires in {left}. Renew it with `kv certs node {node}`, which also warns if the CA \
                 expires soon"
            ));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_beside_tls_and_a_certificate_that_ends_soon_are_told() {
        let now = SystemTime::UNIX_EPOCH + ENDS_SOON;
        let told = |tls: &str, ends: Duration| {
            let status = wire::StatusResponse {
                tls: tls.to_owned(),
                certificate_ends_ms: u64::try_from(ends.as_millis()).unwrap(),
                ..wire::StatusResponse::default()
            };
            warnings("n1", &status, now).concat()
        };
        assert_eq!(told("off", Duration::ZERO), "");
        assert_eq!(told("required", 2 * ENDS_SOON), "");
        assert!(told("both", 2 * ENDS_SOON).contains("plaintext"));
        assert!(told("required", ENDS_SOON * 3 / 2).contains("`kv certs node n1`"));
        let status = wire::StatusResponse {
            certificate_trouble: "another CA made it".to_owned(),
            ..wire::StatusResponse::default()
        };
        assert!(warnings("n1", &status, now).concat().contains("another CA"));
    }
}
