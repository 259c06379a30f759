//! Reports listen addresses whose host name resolves to a loopback address on the node's machine.
//! Other machines cannot connect to such an address.

use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

/// Returns one warning line for each of the node's addresses that resolves to a loopback address.
pub(super) fn lines(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let only_here = status.only_here.iter();
    let lines = only_here.map(|only| {
        let wire::OnlyHere {
            setting,
            address,
            found,
        } = only;
        let port = address.rsplit_once(':').map_or("PORT", |(_, port)| port);
        // These settings hold the advertised address. The address to listen on has a separate
        // setting.
        let other = match setting.as_str() {
            "addr" => "listen",
            "peer_addr" => "listen_peer",
            "metrics_addr" => "listen_metrics",
            setting => setting,
        };
        format!(
            "\n{node}: other machines cannot connect to {address} (the {setting} setting), because on the node's machine \
             that host name resolves to the loopback address {found}. To listen on all interfaces, set {other} = \
             \"0.0.0.0:{port}\" in node.toml"
        )
    });
    lines.collect()
}

/// Returns, as JSON, the node's addresses that resolve to a loopback address.
pub(super) fn objects(status: &wire::StatusResponse) -> Vec<Value> {
    let only_here = status.only_here.iter();
    only_here
        .map(|only| json!({"setting": only.setting, "address": only.address, "found": only.found}))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_door_that_nobody_else_reaches_is_named_with_what_opens_it() {
        let only = |setting: &str| wire::OnlyHere {
            setting: setting.to_owned(),
            address: "host1:6379".to_owned(),
            found: "127.0.1.1".to_owned(),
        };
        let status = wire::StatusResponse {
            only_here: vec![only("redis_addr"), only("metrics_addr")],
            ..wire::StatusResponse::default()
        };
        let said = lines("n1", &status);
        assert!(said[0].starts_with(
            "\nn1: other machines cannot connect to host1:6379 (the redis_addr setting)"
        ));
        assert!(
            said[0].contains("redis_addr = \"0.0.0.0:6379\""),
            "{said:?}"
        );
        assert!(said[1].contains("listen_metrics = "), "{said:?}");
        assert_eq!(objects(&status)[0]["found"], "127.0.1.1");
        let well = wire::StatusResponse::default();
        assert!(lines("n1", &well).is_empty() && objects(&well).is_empty());
    }
}
