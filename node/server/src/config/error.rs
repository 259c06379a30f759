//! Configuration errors that prevent a node from starting.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use meridian_tls::format_parse_error;
use thiserror::Error;

/// The reason that a configuration was rejected.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// A file could not be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A file has invalid syntax or contents.
    #[error("{}: {what}", path.display())]
    Parse {
        /// Path of the file.
        path: PathBuf,
        /// The position and cause of the error. The offending text is omitted because it may be a
        /// secret.
        what: String,
    },
    /// A required setting was not specified.
    #[error(
        "no {what} was specified: pass {flag}, set KV_NODE_{}, or set `{}` in the configuration file",
        flag.trim_start_matches('-').to_uppercase(),
        flag.trim_start_matches('-')
    )]
    Missing {
        /// Description of the missing setting.
        what: &'static str,
        /// The flag that specifies the setting.
        flag: &'static str,
    },
    /// A flag that describes a joining node was passed to a node that never joins.
    #[error(
        "--zone, --addr and --peer-addr apply only to a node that joins a running cluster: add --join, or remove them"
    )]
    JoinFlagsWithoutJoin,
    /// The node is configured with another zone than the cluster file gives it.
    #[error(
        "this node is configured for zone {configured}, but the cluster file places it in zone {listed}: correct one of the two"
    )]
    ZoneMismatch {
        /// The zone in the node's own settings.
        configured: String,
        /// The zone in the cluster file.
        listed: String,
    },
    /// An entry of `console_hosts` is not a plain host name.
    #[error(
        "console_hosts contains {0:?}: use a host name such as \"console.example.com\", without a scheme, port or wildcard"
    )]
    BadConsoleHost(String),
    /// The node is not listed in the cluster file.
    #[error(
        "node {name} is not in the cluster file: set --node to one of {known}, or use --join to add this node to a running cluster"
    )]
    UnknownNode {
        /// The configured node name.
        name: String,
        /// The node names in the cluster file, separated by commas.
        known: String,
    },
    /// A node belongs to a zone that the cluster file does not list.
    #[error(
        "node {node} is in zone {zone}, which the cluster file does not list: correct the name or add a [[zone]] entry for it"
    )]
    UnknownZone {
        /// Name of the node.
        node: String,
        /// Name of the unlisted zone.
        zone: String,
    },
    /// A name, id or address that must be unique appears more than once.
    #[error(
        "{what} {value} appears more than once in the cluster file: each {what} must be unique"
    )]
    Duplicate {
        /// The kind of value that must be unique, such as `node id`.
        what: &'static str,
        /// The duplicated value.
        value: String,
    },
    /// The cluster file lists no zones or no nodes.
    #[error("the cluster file lists no {what}s: add at least one [[{what}]] entry")]
    Empty {
        /// The kind of entry that is missing: `zone` or `node`.
        what: &'static str,
    },
    /// A cluster, zone or node name is empty, is too long, or contains characters that would be
    /// ambiguous in write ids, lists and log lines.
    #[error("{what} {value:?} has an invalid name: use 1 to 63 letters, digits, '-' or '_'")]
    BadName {
        /// The kind of object that has the name: `cluster`, `zone` or `node`.
        what: &'static str,
        /// The invalid name.
        value: String,
    },
    /// An address is not `host:port`, or cannot be resolved.
    #[error("cannot use {address:?} as {field}: {reason}")]
    BadAddress {
        /// The setting that contains the address.
        field: &'static str,
        /// The address as configured.
        address: String,
        /// The reason that the address cannot be used.
        reason: String,
    },
    /// This node's host name resolves only to loopback, although other nodes run on other machines.
    #[error(
        "{field} {address:?} resolves to the loopback address {found} on this machine, so other machines could not connect: \
         set {setting} = \"0.0.0.0:{port}\" in this node's configuration file"
    )]
    LoopbackName {
        /// The setting that contains the address.
        field: &'static str,
        /// The address as configured.
        address: String,
        /// The loopback address that the host name resolves to.
        found: IpAddr,
        /// The setting that overrides the listen address.
        setting: &'static str,
        /// The port of the configured address.
        port: u16,
    },
    /// The node would accept plain text on an address that other machines can reach, and `insecure`
    /// is not set.
    #[error(
        "{address} is not a loopback address, so other machines could connect without encryption: set tls = \"required\" in the \
         configuration file, or pass --insecure to allow unencrypted connections"
    )]
    NotLoopback {
        /// The non-loopback listen address.
        address: SocketAddr,
    },
    /// `insecure` allows plain text, but the TLS mode `required` forbids it.
    #[error(
        "--insecure (or insecure = true) allows unencrypted connections, but tls = \"required\" forbids them: remove one of the two"
    )]
    InsecureTls,
    /// A numeric setting is outside its allowed range.
    #[error("{field} is {found}, but must be between {min} and {max}")]
    OutOfRange {
        /// Name of the setting.
        field: &'static str,
        /// The configured value.
        found: u64,
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
    },
}

impl ConfigError {
    pub(super) fn parse(path: &Path, text: &str, error: &toml::de::Error) -> Self {
        let offset = error.span().map(|span| span.start);
        Self::Parse {
            path: path.to_owned(),
            what: format_parse_error(text, offset, error.message()),
        }
    }
}
