//! Test helpers that issue TLS certificates and connect with them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::authority::{CertAuthority, write};
use meridian_tls::{CertFiles, CertReloader, Dialer, Identity, Role, connector};
use tonic::transport::{Channel, Endpoint};

const HOUR: Duration = Duration::from_hours(1);

/// A CA for the cluster `test` that writes its files and all issued certificates to one directory.
pub(crate) struct TestCa {
    dir: PathBuf,
    authority: CertAuthority,
}

impl TestCa {
    /// Creates a CA in the `certs` subdirectory of the cluster's directory, from which the nodes
    /// load their certificates.
    pub(crate) fn for_cluster(cluster_dir: &Path) -> Self {
        Self::new(&cluster_dir.join("certs"))
    }

    pub(crate) fn new(dir: &Path) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let expires_at = SystemTime::now() + 24 * HOUR;
        Self {
            dir: dir.to_owned(),
            authority: CertAuthority::create(dir, "test", expires_at).unwrap(),
        }
    }

    /// Issues a certificate that expires in one hour plus `extra`.
    pub(crate) fn issue(&self, role: Role, name: &str, extra: Duration) -> CertFiles {
        let identity = Identity::new("test", role, name).unwrap();
        self.sign(&identity, SystemTime::now() + HOUR + extra)
    }

    pub(crate) fn sign(&self, identity: &Identity, expires_at: SystemTime) -> CertFiles {
        let issued = self.authority.sign(identity, &[], expires_at).unwrap();
        let cert = write(&self.dir, identity.name(), &issued, true).unwrap();
        CertFiles::from_cert(cert)
    }

    pub(crate) fn issue_for_nodes(&self, count: usize) {
        for id in 1..=count {
            self.issue(Role::Node, &format!("n{id}"), Duration::ZERO);
        }
    }

    /// Returns the files of a client that trusts this CA but presents no certificate.
    pub(crate) fn anonymous(&self) -> CertFiles {
        CertFiles::ca_only(self.dir.join("ca.crt"))
    }
}

/// Returns a lazily connected TLS channel to `address` that uses `files` and accepts any node as
/// the server.
pub(crate) fn connect(address: &str, files: CertFiles) -> Channel {
    let dial = Dialer {
        reloader: Arc::new(CertReloader::open(files).unwrap()),
        node: None,
    };
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_with_connector_lazy(connector(move |authority| {
        let dial = dial.clone();
        async move {
            dial.reloader.refresh();
            dial.connect(&authority).await
        }
    }))
}
