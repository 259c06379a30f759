//! Configuration of a node that joins a running cluster: the peer to contact, and the settings that
//! would otherwise come from the cluster file.

use std::path::{Path, PathBuf};

use super::cluster_file::check_address;
use super::error::ConfigError;
use super::{Args, ConfigFile, TlsConfig, data_dir};

/// Returns the address of the peer to join through, or `None` if the node uses a cluster file. Both
/// `--join` and `--cluster` override the configuration file.
fn join_address(args: &Args, file: &ConfigFile) -> Result<Option<String>, ConfigError> {
    if args.join.is_some() || args.cluster.is_some() {
        return Ok(args.join.clone());
    }
    if file.join.is_some() && file.cluster.is_some() {
        return Err(ConfigError::JoinWithClusterFile);
    }
    Ok(file.join.clone())
}

/// The settings that a node needs to join a running cluster.
#[derive(Clone, Debug)]
pub struct JoinConfig {
    /// Peer address of a node that is already in the cluster.
    pub join_addr: String,
    /// Name of the joining node.
    pub node: String,
    /// Name of the joining node's zone.
    pub zone: String,
    /// The address advertised to clients.
    pub addr: String,
    /// The address advertised to other nodes.
    pub peer_addr: String,
    /// The data directory.
    pub data: PathBuf,
    /// The TLS mode and the node's certificate files.
    pub tls: TlsConfig,
}

impl JoinConfig {
    /// Reads the join settings from the flags and the configuration file. Returns `None` if the
    /// node uses a cluster file.
    ///
    /// The advertised addresses may be omitted, because they are required only if the node is not
    /// registered in the cluster yet.
    pub fn from_args(args: &Args) -> Result<Option<Self>, ConfigError> {
        let file = match &args.config {
            Some(path) => ConfigFile::read(path)?,
            None => ConfigFile::default(),
        };
        let Some(join_addr) = join_address(args, &file)? else {
            return Ok(None);
        };
        check_address("join", &join_addr)?;
        let config_dir = args.config.as_deref().and_then(Path::parent);
        let node = args.node.clone().or_else(|| file.node.clone());
        let node = node.ok_or(ConfigError::Missing {
            what: "node name",
            flag: "--node",
        })?;
        let address = |field, flag: &Option<String>, from_file: &Option<String>| {
            let address = flag
                .clone()
                .or_else(|| from_file.clone())
                .unwrap_or_default();
            if !address.is_empty() {
                check_address(field, &address)?;
            }
            Ok::<_, ConfigError>(address)
        };
        Ok(Some(Self {
            zone: args.zone.clone().or(file.zone.clone()).unwrap_or_default(),
            addr: address("addr", &args.addr, &file.addr)?,
            peer_addr: address("peer_addr", &args.peer_addr, &file.peer_addr)?,
            data: data_dir(args, &file)?,
            tls: TlsConfig::new(file.tls, file.cert.clone(), config_dir, &node),
            join_addr,
            node,
        }))
    }
}
