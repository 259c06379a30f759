//! Inspects and controls a cluster's containers through the `docker` command.
//!
//! Commands are blocking. Once a command has started, it finishes before anything else happens,
//! including the handling of an interrupt.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

use serde::Deserialize;

const PROJECT: &str = "com.docker.compose.project";
const SERVICE: &str = "com.docker.compose.service";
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
    pub(super) is_joined: bool,
    pub(super) running: bool,
    pub(super) paused: bool,
    /// The number of times that Docker has restarted the container automatically.
    pub(super) restarts: u64,
}

impl Container {
    pub(super) fn disconnect(&self) -> [&str; 4] {
        ["network", "disconnect", &self.network, &self.name]
    }

    /// Returns the `docker` arguments that reconnect the container to the network between the
    /// zones. The alias lets other nodes find it by its node name.
    pub(super) fn connect(&self) -> [&str; 6] {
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
struct Inspected {
    name: String,
    restart_count: u64,
    state: State,
    config: Config,
    host_config: HostConfig,
    network_settings: NetworkSettings,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct State {
    running: bool,
    paused: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    port_bindings: BTreeMap<String, Vec<Binding>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Binding {
    host_ip: String,
    host_port: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: BTreeMap<String, serde_json::Value>,
}

impl Inspected {
    fn container(&self) -> Option<Container> {
        let port = self.host_config.port_bindings.get(CLIENT_PORT)?.first()?;
        let network = format!("{}_zones", self.config.labels.get(PROJECT)?);
        Some(Container {
            name: self.name.trim_start_matches('/').to_owned(),
            node: self.config.labels.get(SERVICE)?.clone(),
            addr: format!("{}:{}", port.host_ip, port.host_port),
            is_joined: self.network_settings.networks.contains_key(&network),
            network,
            running: self.state.running,
            paused: self.state.paused,
            restarts: self.restart_count,
        })
    }
}

/// Lists the containers created from `compose_file`, whether or not they are running.
pub(super) fn containers(compose_file: &Path) -> Result<Vec<Container>, String> {
    let label = format!("label={PROJECT}.config_files={}", compose_file.display());
    let ids = docker(&["ps", "--all", "--quiet", "--filter", &label])?;
    let ids: Vec<&str> = ids.split_whitespace().collect();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    read(&docker(&[["inspect"].as_slice(), &ids].concat())?)
}

fn read(inspected: &str) -> Result<Vec<Container>, String> {
    let inspected: Vec<Inspected> = serde_json::from_str(inspected)
        .map_err(|error| format!("cannot parse the output of `docker inspect`: {error}"))?;
    Ok(inspected.iter().filter_map(Inspected::container).collect())
}

/// Runs one Docker command on the containers of all `nodes` together.
pub(super) fn each(
    containers: &[Container],
    nodes: &[String],
    command: &str,
) -> Result<(), String> {
    let meant = containers.iter().filter(|one| nodes.contains(&one.node));
    let names: Vec<&str> = meant.map(|one| one.name.as_str()).collect();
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
    let said = String::from_utf8_lossy(&output.stderr);
    Err(format!(
        "`docker {}` failed: {}",
        args.join(" "),
        said.trim()
    ))
}

/// Returns the log output of `container` since the Unix time `since_s`, in seconds.
pub(super) fn log(container: &str, since_s: u64) -> String {
    let output = run(&["logs", "--since", &since_s.to_string(), container]);
    output.map_or_else(
        |why| why,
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
    fn a_container_tells_its_node_and_that_it_was_taken_off_the_network_between_zones() {
        let [container] = <[Container; 1]>::try_from(read(INSPECTED).unwrap()).unwrap();
        assert_eq!(
            (container.node.as_str(), container.addr.as_str()),
            ("n1", "127.0.0.1:7411")
        );
        assert!(container.running && !container.is_joined);
        let connect = "network connect --alias n1 meridian_zones meridian_n1_1";
        assert_eq!(container.connect().join(" "), connect);
    }

    #[test]
    fn what_is_no_answer_of_the_engine_is_refused_and_what_is_no_node_left_out() {
        assert!(read("{}").unwrap_err().contains("cannot parse"));
        let stranger = INSPECTED.replace("7400/tcp", "80/tcp");
        assert_eq!(read(&stranger).unwrap(), Vec::new());
    }
}
