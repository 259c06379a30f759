//! Why a node does not start with what it was told.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use meridian_tls::at_line;
use thiserror::Error;

/// Why a configuration was refused.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// A file could not be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// A file is not what it should be.
    #[error("{}: {what}", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// Where and why, without what stands there: it may be a secret.
        what: String,
    },
    /// Something needed was not given.
    #[error(
        "no {what} was specified: pass {flag}, set KV_NODE_{}, or set `{}` in the configuration file",
        flag.trim_start_matches('-').to_uppercase(),
        flag.trim_start_matches('-')
    )]
    Missing {
        /// What is missing.
        what: &'static str,
        /// The flag that would give it.
        flag: &'static str,
    },
    /// The node is told to join a cluster, and of which it is.
    #[error(
        "the configuration file sets both `cluster` and `join`: remove one. Use `join` to add this node to a running cluster, or \
         `cluster` if it is an initial member"
    )]
    JoinsWithFile,
    /// The cluster file does not know the node.
    #[error(
        "node {name} is not in the cluster file: set --node to one of {known}, or use --join to add this node to a running cluster"
    )]
    UnknownNode {
        /// The name asked for.
        name: String,
        /// The names there are.
        known: String,
    },
    /// A node stands in a zone that the cluster file does not list.
    #[error(
        "node {node} is in zone {zone}, which the cluster file does not list: correct the name or add a [[zone]] entry for it"
    )]
    UnknownZone {
        /// The node.
        node: String,
        /// Its zone.
        zone: String,
    },
    /// Two things share what only one may have.
    #[error(
        "{what} {value} appears more than once in the cluster file: each {what} must be unique"
    )]
    Duplicate {
        /// What must be unique.
        what: &'static str,
        /// The value found twice.
        value: String,
    },
    /// A list that must hold something is empty.
    #[error("the cluster file lists no {what}s: add at least one [[{what}]] entry")]
    Empty {
        /// What the list holds.
        what: &'static str,
    },
    /// A name holds characters that would make other texts ambiguous.
    #[error("{what} {value:?} has an invalid name: use 1 to 63 letters, digits, '-' or '_'")]
    BadName {
        /// What is named.
        what: &'static str,
        /// The name.
        value: String,
    },
    /// An address is not `host:port`, or cannot be resolved.
    #[error("cannot use {address:?} as {field}: {reason}")]
    BadAddress {
        /// Which address.
        field: &'static str,
        /// Its text.
        address: String,
        /// Why.
        reason: String,
    },
    /// A name of this machine that leads back to it, where other nodes are elsewhere.
    #[error(
        "{field} {address:?} resolves to the loopback address {found} on this machine, so other machines could not connect: \
         set {setting} = \"0.0.0.0:{port}\" in this node's configuration file"
    )]
    OnlyHere {
        /// Which address.
        field: &'static str,
        /// Its text.
        address: String,
        /// Where it leads.
        found: IpAddr,
        /// The setting that says otherwise.
        setting: &'static str,
        /// Its port.
        port: u16,
    },
    /// An address that others can reach, by plain text.
    #[error(
        "{address} is not a loopback address, so other machines could connect without encryption: set tls = \"required\" in the \
         configuration file, or pass --insecure to allow unencrypted connections"
    )]
    NotLoopback {
        /// The address.
        address: SocketAddr,
    },
    /// Plain text is to be served, and is not.
    #[error(
        "--insecure (or insecure = true) allows unencrypted connections, but tls = \"required\" forbids them: remove one of the two"
    )]
    InsecureTls,
    /// A number is out of its range.
    #[error("{field} is {found}, but must be between {min} and {max}")]
    OutOfRange {
        /// Which field.
        field: &'static str,
        /// What it is.
        found: u64,
        /// The least allowed.
        min: u64,
        /// The most allowed.
        max: u64,
    },
}

impl ConfigError {
    pub(super) fn parse(path: &Path, text: &str, error: &toml::de::Error) -> Self {
        let begins = error.span().map(|span| span.start);
        Self::Parse {
            path: path.to_owned(),
            what: at_line(text, begins, error.message()),
        }
    }
}
