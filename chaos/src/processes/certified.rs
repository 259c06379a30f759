//! TLS setup for a test cluster: creates a CA, a certificate for each node, and an operator
//! certificate for the experiment.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{Authority, write};
use meridian_tls::{Identity, Role, TlsError};

use super::plan::{CLUSTER, Plan};

/// The validity period of the certificates. It is longer than any experiment.
const LASTS: Duration = Duration::from_hours(24);

/// The paths of the files that a cluster with TLS needs.
#[derive(Clone, Debug)]
pub(super) struct Certified {
    /// The node configuration file, which requires TLS.
    pub(super) config: PathBuf,
    /// The operator certificate that the experiment's clients use.
    pub(super) operator: PathBuf,
}

impl Certified {
    pub(super) fn make(folder: &Path, plan: Plan) -> Result<Self, String> {
        let config = folder.join("node.toml");
        std::fs::write(&config, "tls = \"required\"\n").map_err(|error| error.to_string())?;
        let operator = certificates(&folder.join("certs"), plan);
        Ok(Self {
            config,
            operator: operator.map_err(|error| error.to_string())?,
        })
    }
}

fn certificates(folder: &Path, plan: Plan) -> Result<PathBuf, TlsError> {
    std::fs::create_dir_all(folder).map_err(|source| TlsError::Write {
        path: folder.to_owned(),
        source,
    })?;
    let ends = SystemTime::now() + LASTS;
    let authority = Authority::create(folder, CLUSTER, ends)?;
    let make = |role, name: &str| {
        let identity = Identity::new(CLUSTER, role, name)
            .ok_or_else(|| TlsError::Refused(format!("{name} is not a valid certificate name")))?;
        write(folder, name, &authority.sign(&identity, &[], ends)?, true)
    };
    for node in plan.nodes() {
        make(Role::Node, &node.name)?;
    }
    make(Role::Operator, "experiment")
}
