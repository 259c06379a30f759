//! Configuration of a node that may join a running cluster: the peers to contact, and the settings
//! that would otherwise come from the cluster file.

use std::path::{Path, PathBuf};

use super::cluster_file::check_address;
use super::error::ConfigError;
use super::{Args, ConfigFile, TlsConfig, ValidatedClusterFile, data_dir, resolve_path};

/// The settings that a node needs to join a running cluster.
#[derive(Clone, Debug)]
pub struct JoinConfig {
    /// Peer addresses of the nodes through which to join: the configured ones, and then the other
    /// nodes of the cluster file.
    pub peers: Vec<String>,
    /// Name of the cluster, if there is a cluster file.
    pub cluster: Option<String>,
    /// Whether the cluster file lists this node.
    pub is_initial_member: bool,
    /// Whether an initial member with an empty data directory may bootstrap a cluster.
    pub may_bootstrap: bool,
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
    /// node only ever uses its cluster file.
    ///
    /// The advertised addresses may be omitted, because they are required only if the node is not
    /// registered in the cluster yet.
    pub fn from_args(args: &Args) -> Result<Option<Self>, ConfigError> {
        let file = match &args.config {
            Some(path) => ConfigFile::read(path)?,
            None => ConfigFile::default(),
        };
        let (cluster_path, join) = cluster_and_join(args, &file);
        let may_bootstrap = !args.no_bootstrap && !file.no_bootstrap;
        if join.is_none() && (may_bootstrap || cluster_path.is_none()) {
            let has_flags = args.zone.is_some() || args.addr.is_some() || args.peer_addr.is_some();
            return if has_flags {
                Err(ConfigError::JoinFlagsWithoutJoin)
            } else {
                Ok(None)
            };
        }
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
        let peers = join.iter().flat_map(|list| list.split(',')).map(str::trim);
        let peers = peers.map(|peer| check_address("join", peer).map(|()| peer.to_owned()));
        let mut config = Self {
            peers: peers.collect::<Result<_, _>>()?,
            cluster: None,
            is_initial_member: false,
            may_bootstrap,
            zone: args.zone.clone().or(file.zone.clone()).unwrap_or_default(),
            addr: address("addr", &args.addr, &file.addr)?,
            peer_addr: address("peer_addr", &args.peer_addr, &file.peer_addr)?,
            data: data_dir(args, &file)?,
            tls: TlsConfig::new(args, &file, &node),
            node,
        };
        if let Some(path) = cluster_path {
            config.complete_from(&ValidatedClusterFile::read(&path)?)?;
        }
        Ok(Some(config))
    }

    /// Adds the peers of the cluster file. If the file lists this node, takes its zone and addresses
    /// from there.
    fn complete_from(&mut self, cluster: &ValidatedClusterFile) -> Result<(), ConfigError> {
        self.cluster = Some(cluster.seed.cluster.clone());
        if let Ok(own) = cluster.node_named(&self.node) {
            let listed = cluster.zone_name(own.zone).to_owned();
            if !self.zone.is_empty() && self.zone != listed {
                let configured = self.zone.clone();
                return Err(ConfigError::ZoneMismatch { configured, listed });
            }
            (self.is_initial_member, self.zone) = (true, listed);
            (self.addr, self.peer_addr) = (own.addr.clone(), own.peer_addr.clone());
        }
        for node in &cluster.seed.nodes {
            if !self.peers.contains(&node.peer_addr) {
                self.peers.push(node.peer_addr.clone());
            }
        }
        self.peers.retain(|peer| *peer != self.peer_addr);
        Ok(())
    }
}

/// Returns the path of the cluster file and the list of peers to join through. Either of the two flags
/// overrides both settings of the configuration file.
fn cluster_and_join(args: &Args, file: &ConfigFile) -> (Option<PathBuf>, Option<String>) {
    if args.join.is_some() || args.cluster.is_some() {
        return (args.cluster.clone(), args.join.clone());
    }
    let config_dir = args.config.as_deref().and_then(Path::parent);
    let path = file.cluster.as_ref();
    (
        path.map(|path| resolve_path(config_dir, path)),
        file.join.clone(),
    )
}
