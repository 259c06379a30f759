//! Arguments of `kv role`, `kv user` and `kv whoami`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ConfirmArgs;
use crate::parse;

/// The subcommands of `kv role`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Create a role with no permissions
    Create {
        /// Role name
        #[arg(value_parser = parse::name)]
        name: String,
    },
    /// Grant permissions to a role, for example `kv role grant shop read,write -k orders --prefix eu/`
    Grant(GrantArgs),
    /// Revoke a role's permissions on a keyspace, a key prefix or the whole cluster. Grants within that scope are revoked too, such
    /// as a grant on a prefix in the keyspace
    Revoke(GrantArgs),
    /// List the roles and their permissions
    List,
    /// Delete a role and remove it from all users
    Delete {
        /// Role name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// The permissions to grant to a role or revoke from it.
#[derive(Clone, Debug, Args)]
pub(crate) struct GrantArgs {
    /// Role name
    #[arg(value_parser = parse::name)]
    pub(crate) role: String,
    /// Permissions: `read`, `write`, `admin` or `metrics`. `admin` allows altering and deleting the keyspace. With --all, `admin`
    /// allows administering the cluster, and `metrics` allows reading node metrics
    #[arg(required = true, value_delimiter = ',', value_name = "PERMISSION,...")]
    pub(crate) rights: Vec<String>,
    #[command(flatten)]
    pub(crate) scope: GrantScopeArgs,
}

/// The scope of a grant: the keyspace given with `--keyspace`, a prefix in it, or the entire cluster.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct GrantScopeArgs {
    /// Apply to the cluster and to all current and future keyspaces, instead of the keyspace given with -k
    #[arg(long, conflicts_with_all = ["prefix", "keyspace"])]
    pub(crate) all: bool,
    /// Apply only to keys with this prefix in the keyspace given with -k
    #[arg(
        long,
        value_name = "PREFIX",
        value_parser = parse::non_empty_bytes("omit --prefix to select the entire keyspace")
    )]
    pub(crate) prefix: Option<OsString>,
}

/// The subcommands of `kv user`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user whose permissions come only from roles. The roles replace the default permissions of the user's certificate,
    /// even one created with --admin
    Create {
        /// User name, which must match the name in the user's certificate
        #[arg(value_parser = parse::name)]
        name: String,
        /// Roles to assign. A user without a role has no permissions
        #[arg(long = "role", value_delimiter = ',', value_name = "ROLE,...")]
        roles: Vec<String>,
    },
    /// List the users and their roles
    List,
    /// Limit the requests per second that each node accepts from a user
    Limit {
        /// User name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Requests per second, or `none` to remove the limit
        #[arg(value_parser = super::usage::rate)]
        rate: u32,
    },
    /// Export all users, roles, grants and password hashes. Keyspace backups do not include them
    Export {
        /// File to write, readable only by its owner [default: standard output]
        file: Option<PathBuf>,
    },
    /// Import users and roles from a file written by `kv user export`. The keyspaces named in its grants must exist
    Import {
        /// File to read, or `-` for standard input
        file: PathBuf,
        /// Go ahead even if callers without a password have all permissions, because TLS is not required
        #[arg(long)]
        allow_anonymous: bool,
    },
    /// Add roles to a user or remove roles from a user
    Roles {
        /// User name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Roles to add
        #[arg(
            long,
            value_delimiter = ',',
            value_name = "ROLE,...",
            required_unless_present = "remove"
        )]
        add: Vec<String>,
        /// Roles to remove
        #[arg(long, value_delimiter = ',', value_name = "ROLE,...")]
        remove: Vec<String>,
    },
    /// Set or remove a user's password. Prompts for the password unless --from is given
    Password {
        /// User name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Read the password from the first line of this file, or from standard input with `-`
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// Remove the user's password
        #[arg(long, conflicts_with = "from")]
        remove: bool,
        /// Go ahead even if callers without a password have all permissions, because TLS is not required
        #[arg(long)]
        allow_anonymous: bool,
    },
    /// Revoke all certificates issued to a user so far
    Revoke {
        /// User name
        #[arg(value_parser = parse::name)]
        name: String,
    },
    /// Delete a user. Certificates with that user name are rejected from then on
    Delete {
        /// User name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Check whether a user has a permission and show the grant that gives it, for example `kv user check alice write orders eu/17`
    Check {
        /// User name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Permission to check: `read`, `write`, `admin` or `metrics`
        #[arg(value_name = "PERMISSION")]
        right: String,
        /// Keyspace to check [default: the cluster and all keyspaces]
        #[arg(value_name = "KEYSPACE")]
        of: Option<String>,
        /// Check the permission for this key [default: check it for the entire keyspace]
        key: Option<OsString>,
    },
}
