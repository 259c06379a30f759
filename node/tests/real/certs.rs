//! Test helpers that issue TLS certificates and connect with them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{Authority, write};
use meridian_tls::{Dial, Files, Identity, Keeper, Role, connector};
use tonic::transport::{Channel, Endpoint};

const HOUR: Duration = Duration::from_hours(1);

/// A CA for the cluster `test` that writes its files and all issued certificates to one directory.
pub(crate) struct Certs {
    folder: PathBuf,
    authority: Authority,
}

impl Certs {
    /// Creates a CA in the `certs` subdirectory of the cluster's directory, from which the nodes
    /// load their certificates.
    pub(crate) fn beside(cluster: &Path) -> Self {
        Self::new(&cluster.join("certs"))
    }

    pub(crate) fn new(folder: &Path) -> Self {
        std::fs::create_dir_all(folder).unwrap();
        let ends = SystemTime::now() + HOUR;
        Self {
            folder: folder.to_owned(),
            authority: Authority::create(folder, "test", ends).unwrap(),
        }
    }

    /// Issues a certificate that expires in one hour plus `extra`.
    pub(crate) fn make(&self, role: Role, name: &str, later: Duration) -> Files {
        let identity = Identity::new("test", role, name).unwrap();
        self.signed(&identity, SystemTime::now() + HOUR + later)
    }

    pub(crate) fn signed(&self, identity: &Identity, ends: SystemTime) -> Files {
        let made = self.authority.sign(identity, &[], ends).unwrap();
        let cert = write(&self.folder, identity.name(), &made, true).unwrap();
        Files::beside(cert)
    }

    pub(crate) fn nodes(&self, count: usize) {
        for id in 1..=count {
            self.make(Role::Node, &format!("n{id}"), Duration::ZERO);
        }
    }

    /// Returns the files of a client that trusts this CA but presents no certificate.
    pub(crate) fn nobody(&self) -> Files {
        Files::ca_only(self.folder.join("ca.crt"))
    }
}

/// Returns a lazily connected TLS channel to `address` that uses `files` and accepts any node as
/// the server.
pub(crate) fn call(address: &str, files: Files) -> Channel {
    let dial = Dial {
        keeper: Arc::new(Keeper::open(files).unwrap()),
        node: None,
    };
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_with_connector_lazy(connector(move |authority| {
        let dial = dial.clone();
        async move {
            dial.keeper.refresh();
            dial.connect(&authority).await
        }
    }))
}
