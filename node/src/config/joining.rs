//! What a node is told that joins a cluster: whom to ask, and what stands in a cluster file otherwise.

use std::path::{Path, PathBuf};

use super::cluster::check_address;
use super::error::ConfigError;
use super::{Args, ConfigFile, TlsConfig, data_of};

/// Whom to ask, if anybody: a flag counts before the file, be it this one or the one that names a cluster file.
fn through(args: &Args, file: &ConfigFile) -> Result<Option<String>, ConfigError> {
    if args.join.is_some() || args.cluster.is_some() {
        return Ok(args.join.clone());
    }
    if file.join.is_some() && file.cluster.is_some() {
        return Err(ConfigError::JoinsWithFile);
    }
    Ok(file.join.clone())
}

/// A node on its way into a cluster.
#[derive(Clone, Debug)]
pub struct Joining {
    /// The address at which one of the cluster's nodes is reached by others.
    pub through: String,
    /// Its name.
    pub node: String,
    /// Name of its zone.
    pub zone: String,
    /// Where clients will reach it.
    pub addr: String,
    /// Where nodes will reach it.
    pub peer_addr: String,
    /// Its data directory.
    pub data: PathBuf,
    /// What it speaks, and its certificate.
    pub tls: TlsConfig,
}

impl Joining {
    /// `None`: the node has a cluster file. Where clients and nodes will reach it is asked only of one that is not in the cluster yet,
    /// so it may be left out.
    pub fn of(args: &Args) -> Result<Option<Self>, ConfigError> {
        let file = match &args.config {
            Some(path) => ConfigFile::read(path)?,
            None => ConfigFile::default(),
        };
        let Some(through) = through(args, &file)? else {
            return Ok(None);
        };
        check_address("join", &through)?;
        let beside = args.config.as_deref().and_then(Path::parent);
        let node = args.node.clone().or_else(|| file.node.clone());
        let node = node.ok_or(ConfigError::Missing {
            what: "node name",
            flag: "--node",
        })?;
        let address = |field, flag: &Option<String>, line: &Option<String>| {
            let address = flag.clone().or_else(|| line.clone()).unwrap_or_default();
            if !address.is_empty() {
                check_address(field, &address)?;
            }
            Ok::<_, ConfigError>(address)
        };
        Ok(Some(Self {
            zone: args.zone.clone().or(file.zone.clone()).unwrap_or_default(),
            addr: address("addr", &args.addr, &file.addr)?,
            peer_addr: address("peer_addr", &args.peer_addr, &file.peer_addr)?,
            data: data_of(args, &file)?,
            tls: TlsConfig::new(file.tls, file.cert.clone(), beside, &node),
            through,
            node,
        }))
    }
}
