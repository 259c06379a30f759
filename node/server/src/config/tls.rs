//! A node's TLS settings. They are in the node's own configuration file rather than in the shared
//! cluster file, because nodes of earlier releases reject unknown fields there.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use meridian_tls::CertFiles;
use serde::Deserialize;

use super::error::ConfigError;
use super::{Args, ConfigFile};

/// Whether a node uses TLS on its ports and for its connections to other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Plain text only.
    #[default]
    Off,
    /// Both TLS and plain text. This mode is used while a running cluster migrates to TLS.
    Both,
    /// TLS only.
    Required,
}

impl TlsMode {
    /// Returns the name of the mode as written in the configuration file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Both => "both",
            Self::Required => "required",
        }
    }

    /// Returns whether plain-text connections are accepted. If so, any client that can reach the
    /// ports has full access, unless the node is configured with `grants = "required"`.
    pub const fn accepts_plain_text(self) -> bool {
        !matches!(self, Self::Required)
    }
}

/// A node's TLS mode and, if TLS is enabled, its certificate files.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// Whether TLS is off, optional or required.
    pub mode: TlsMode,
    /// Paths of the certificate, the private key and the CA certificate, or `None` if TLS is off.
    pub files: Option<CertFiles>,
    /// Whether a certificate is configured although TLS is off.
    pub(super) has_unused_cert: bool,
}

impl TlsConfig {
    /// Creates the TLS settings. `cert` defaults to `certs/NODE.crt`, and is relative to the
    /// directory of the configuration file unless it is a flag.
    pub(super) fn new(args: &Args, file: &ConfigFile, node: &str) -> Self {
        let (mode, config_dir) = (file.tls, args.config.as_deref().and_then(Path::parent));
        let cert = args.cert.clone().unwrap_or_else(|| {
            let default = PathBuf::from(format!("certs/{node}.crt"));
            super::resolve_path(config_dir, file.cert.as_ref().unwrap_or(&default))
        });
        let files = match mode {
            TlsMode::Off => None,
            TlsMode::Both | TlsMode::Required => Some(CertFiles::from_cert(cert)),
        };
        let has_unused_cert = files.is_none() && (args.cert.is_some() || file.cert.is_some());
        Self {
            mode,
            files,
            has_unused_cert,
        }
    }
}

/// Checks that plain text is served only on loopback addresses, unless `insecure` is set. Returns
/// whether plain text is served on a non-loopback address.
pub(super) fn check_exposure(
    mode: TlsMode,
    addresses: &[SocketAddr],
    insecure: bool,
) -> Result<bool, ConfigError> {
    if !mode.accepts_plain_text() {
        return if insecure {
            Err(ConfigError::InsecureTls)
        } else {
            Ok(false)
        };
    }
    let mut addresses = addresses.iter();
    match addresses.find(|address| !address.ip().is_loopback()) {
        Some(address) if !insecure => Err(ConfigError::NotLoopback { address: *address }),
        Some(_) => Ok(true),
        None => Ok(false),
    }
}
