//! Inspects and controls a cluster's containers through the `docker` command.
//!
//! Commands are blocking. Once a command has started, it finishes before anything else happens,
//! including the handling of an interrupt.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

use serde::Deserialize;

const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";
/// The node's client port inside its container.
const CLIENT_PORT: &str = "7400/tcp";

/// A Docker container that runs one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Container {
    pub(super) name: String,
    pub(super) node: String,
    /// The address at which this machine reaches the node.
    pub(super) addr: String,
    /// The Docker network that connects the zones.
    pub(super) network: String,
    pub(super) is_connected: bool,
    pub(super) running: bool,
    pub(super) paused: bool,
    /// The number of times that Docker has restarted the container automatically.
    pub(super) restarts: u64,
}

impl Container {
    pub(super) fn disconnect_args(&self) -> [&str; 4] {
        ["network", "disconnect", &self.network, &self.name]
    }

    /// Returns the `docker` arguments that reconnect the container to the network between the
    /// zones. The alias lets other nodes find it by its node name.
    pub(super) fn connect_args(&self) -> [&str; 6] {
        [
            "network",
            "connect",
            "--alias",
            &self.node,
            &self.network,
            &self.name,
        ]
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectOutput {
    name: String,
    restart_count: u64,
    state: ContainerState,
    config: ContainerConfig,
    host_config: HostConfig,
    network_settings: NetworkSettings,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerState {
    running: bool,
    paused: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerConfig {
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    port_bindings: BTreeMap<String, Vec<PortBinding>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PortBinding {
    host_ip: String,
    host_port: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: BTreeMap<String, serde_json::Value>,
}

impl InspectOutput {
    fn to_container(&self) -> Option<Container> {
        let port = self.host_config.port_bindings.get(CLIENT_PORT)?.first()?;
        let network = format!("{}_zones", self.config.labels.get(PROJECT_LABEL)?);
        Some(Container {
            name: self.name.trim_start_matches('/').to_owned(),
            node: self.config.labels.get(SERVICE_LABEL)?.clone(),
            addr: format!("{}:{}", port.host_ip, port.host_port),
            is_connected: self.network_settings.networks.contains_key(&network),
            network,
            running: self.state.running,
            paused: self.state.paused,
            restarts: self.restart_count,
        })
    }
}

/// Lists the containers created from `compose_file`, whether or not they are running.
pub(super) fn list_containers(compose_file: &Path) -> Result<Vec<Container>, String> {
    let label = format!(
        "label={PROJECT_LABEL}.config_files={}",
        compose_file.display()
    );
    let ids = docker(&["ps", "--all", "--quiet", "--filter", &label])?;
    let ids: Vec<&str> = ids.split_whitespace().collect();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    parse_inspect_output(&docker(&[["inspect"].as_slice(), &ids].concat())?)
}

fn parse_inspect_output(inspected: &str) -> Result<Vec<Container>, String> {
    let inspected: Vec<InspectOutput> = serde_json::from_str(inspected)
        .map_err(|error| format!("cannot parse the output of `docker inspect`: {error}"))?;
    Ok(inspected
        .iter()
        .filter_map(InspectOutput::to_container)
        .collect())
}

/// Runs one Docker command on the containers of all `nodes` together.
pub(super) fn run_on_nodes(
    containers: &[Container],
    nodes: &[String],
    command: &str,
) -> Result<(), String> {
    let selected = containers
        .iter()
        .filter(|container| nodes.contains(&container.node));
    let names: Vec<&str> = selected.map(|container| container.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    docker(&[[command].as_slice(), &names].concat()).map(drop)
}

/// Runs `docker` with `args` and returns its standard output.
pub(super) fn docker(args: &[&str]) -> Result<String, String> {
    let output = run(args)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!(
        "`docker {}` failed: {}",
        args.join(" "),
        stderr.trim()
    ))
}

/// Returns the log output of `container` since the Unix time `since_s`, in seconds.
pub(super) fn read_log(container: &str, since_s: u64) -> String {
    let output = run(&["logs", "--since", &since_s.to_string(), container]);
    output.map_or_else(
        |error| error,
        |output| String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

/// Runs `docker` in its own process group, so that an interrupt from the terminal reaches only this
/// program.
fn run(args: &[&str]) -> Result<Output, String> {
    let output = Command::new("docker").args(args).process_group(0).output();
    output.map_err(|error| format!("cannot run docker: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const INSPECTED: &str = r#"[{
        "Name": "/meridian_n1_1", "RestartCount": 2, "Other": 0,
        "State": {"Running": true, "Paused": false},
        "Config": {"Labels": {"com.docker.compose.project": "meridian", "com.docker.compose.service": "n1"}},
        "HostConfig": {"PortBindings": {"7400/tcp": [{"HostIp": "127.0.0.1", "HostPort": "7411"}]}},
        "NetworkSettings": {"Networks": {"meridian_us-east": {}}}
    }]"#;

    #[test]
    fn inspect_output_gives_the_node_and_its_disconnected_state() {
        let [container] =
            <[Container; 1]>::try_from(parse_inspect_output(INSPECTED).unwrap()).unwrap();
        assert_eq!(
            (container.node.as_str(), container.addr.as_str()),
            ("n1", "127.0.0.1:7411")
        );
        assert!(container.running && !container.is_connected);
        let connect = "network connect --alias n1 meridian_zones meridian_n1_1";
        assert_eq!(container.connect_args().join(" "), connect);
    }

    #[test]
    fn invalid_output_is_rejected_and_unrelated_containers_are_skipped() {
        assert!(
            parse_inspect_output("{}")
                .unwrap_err()
                .contains("cannot parse")
        );
        let unrelated = INSPECTED.replace("7400/tcp", "80/tcp");
        assert_eq!(parse_inspect_output(&unrelated).unwrap(), Vec::new());
    }
}
