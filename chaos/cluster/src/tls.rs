//! TLS setup for a test cluster: creates a CA, a certificate for each node, and an operator
//! certificate for the experiment.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{CertAuthority, write};
use meridian_tls::{Identity, Role, TlsError};

use crate::topology::{CLUSTER_NAME, Topology};

/// The validity period of the certificates. Nodes would warn about a short one.
const CERT_VALIDITY: Duration = Duration::from_hours(365 * 24);

/// The paths of the files that a cluster with TLS needs.
#[derive(Clone, Debug)]
pub(super) struct TlsSetup {
    /// The node configuration file, which requires TLS.
    pub(super) config: PathBuf,
    /// The client certificate, with the operator role, that the experiment's clients present.
    pub(super) operator_cert: PathBuf,
}

impl TlsSetup {
    pub(super) fn create(dir: &Path, topology: Topology) -> Result<Self, String> {
        let config = dir.join("node.toml");
        std::fs::write(&config, "tls = \"required\"\n").map_err(|error| error.to_string())?;
        let operator = issue_certificates(&dir.join("certs"), topology);
        Ok(Self {
            config,
            operator_cert: operator.map_err(|error| error.to_string())?,
        })
    }
}

fn issue_certificates(dir: &Path, topology: Topology) -> Result<PathBuf, TlsError> {
    std::fs::create_dir_all(dir).map_err(|source| TlsError::Write {
        path: dir.to_owned(),
        source,
    })?;
    let expires_at = SystemTime::now() + CERT_VALIDITY;
    let authority = CertAuthority::create(dir, CLUSTER_NAME, expires_at)?;
    let issue = |role, name: &str| {
        let identity = Identity::new(CLUSTER_NAME, role, name)
            .ok_or_else(|| TlsError::Invalid(format!("{name} is not a valid certificate name")))?;
        write(
            dir,
            name,
            &authority.sign(&identity, &[], expires_at)?,
            true,
        )
    };
    for node in topology.nodes() {
        issue(Role::Node, &node.name)?;
    }
    issue(Role::Operator, "experiment")
}
