//! Reports listen addresses whose host name resolves to a loopback address on the node's machine.
//! Other machines cannot connect to such an address.

use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

/// Returns one warning line for each of the node's addresses that resolves to a loopback address.
pub(in crate::commands) fn warnings(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let names = status.only_here.iter();
    let lines = names.map(|name| {
        let wire::OnlyHere {
            setting,
            address,
            found,
        } = name;
        let port = address.rsplit_once(':').map_or("PORT", |(_, port)| port);
        // These settings hold the advertised address. The address to listen on has a separate
        // setting.
        let listen_setting = match setting.as_str() {
            "addr" => "listen",
            "peer_addr" => "listen_peer",
            "metrics_addr" => "listen_metrics",
            setting => setting,
        };
        format!(
            "\n{node}: other machines cannot connect to {address} (the {setting} setting), because on the node's machine \
             that host name resolves to the loopback address {found}. To listen on all interfaces, set {listen_setting} = \
             \"0.0.0.0:{port}\" in node.toml"
        )
    });
    lines.collect()
}

/// Returns, as JSON, the node's addresses that resolve to a loopback address.
pub(super) fn to_json(status: &wire::StatusResponse) -> Vec<Value> {
    let names = status.only_here.iter();
    names
        .map(|name| json!({"setting": name.setting, "address": name.address, "found": name.found}))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_address_is_reported_with_the_setting_that_fixes_it() {
        let name = |setting: &str| wire::OnlyHere {
            setting: setting.to_owned(),
            address: "host1:6379".to_owned(),
            found: "127.0.1.1".to_owned(),
        };
        let status = wire::StatusResponse {
            only_here: vec![name("redis_addr"), name("metrics_addr")],
            ..wire::StatusResponse::default()
        };
        let output = warnings("n1", &status);
        assert!(output[0].starts_with(
            "\nn1: other machines cannot connect to host1:6379 (the redis_addr setting)"
        ));
        assert!(
            output[0].contains("redis_addr = \"0.0.0.0:6379\""),
            "{output:?}"
        );
        assert!(output[1].contains("listen_metrics = "), "{output:?}");
        assert_eq!(to_json(&status)[0]["found"], "127.0.1.1");
        let healthy = wire::StatusResponse::default();
        assert!(warnings("n1", &healthy).is_empty() && to_json(&healthy).is_empty());
    }
}
