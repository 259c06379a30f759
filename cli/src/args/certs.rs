//! Arguments of `kv certs`, which creates a cluster's CA and issues certificates with it.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_tls::authority::parse_host;

use crate::parse;

/// The subcommands of `kv certs`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Create the cluster's CA. Distribute ca.crt to all nodes and clients, and keep ca.key private
    Init {
        /// Cluster name, as set in the cluster file
        cluster: String,
        #[command(flatten)]
        issue: CertIssueArgs,
    },
    /// Create or renew a node certificate
    Node {
        /// Node name, as set in the cluster file
        name: String,
        /// DNS names and IP addresses to put in the certificate. Clients that verify the host name, such as Prometheus, need them
        /// [default: a renewed certificate keeps its current hosts]
        #[arg(long, value_delimiter = ',', value_name = "HOST,...", value_parser = parse_host)]
        host: Vec<String>,
        #[command(flatten)]
        issue: CertIssueArgs,
    },
    /// Create or renew a user's client certificate. By default, it can read and write all keys. If the user is created with `kv user
    /// create`, the user's roles determine the permissions instead
    User {
        /// User name
        name: String,
        /// Create an operator certificate, which also allows administering the cluster
        #[arg(long)]
        admin: bool,
        /// Create a monitor certificate, such as for Prometheus. It can read metrics, but never keys
        #[arg(long, conflicts_with = "admin")]
        monitor: bool,
        /// The user's current revocation number, as shown by `kv user list`. `kv user revoke` increments this number, and nodes
        /// reject certificates that contain any other. Required if the user's certificates were revoked, or if the user was deleted
        /// and created again
        #[arg(long, value_name = "NUMBER")]
        life: Option<u32>,
        #[command(flatten)]
        issue: CertIssueArgs,
    },
    /// List the certificates in a directory with their owners and expiry times
    Show {
        #[command(flatten)]
        location: CertDirArgs,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CertDirArgs {
    /// Directory that holds the CA and the certificates
    #[arg(long, value_name = "DIR", default_value = "certs")]
    pub(crate) dir: PathBuf,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CertIssueArgs {
    #[command(flatten)]
    pub(crate) location: CertDirArgs,
    /// Validity period, such as 90d. A certificate never outlives its CA [default: 1 year; 10 years for a CA]
    #[arg(long, value_name = "DURATION", value_parser = parse::timeout)]
    pub(crate) valid: Option<Duration>,
}
