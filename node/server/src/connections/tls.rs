//! Manages this node's TLS certificate: validates it at startup, and reloads it when it is renewed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use meridian_tls::{
    CertReloader, Credentials, Dialer, HandshakeError, Identity, ReloadOutcome, Role, TlsError,
};
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use crate::access::{RejectionCounters, RejectionReason};
use crate::config::{NodeConfig, TlsMode};
use crate::support::log_limiter::LogLimiter;
use crate::support::task::AbortOnDrop;

/// The interval between checks of the certificate files. Each check reads three small files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The TLS mode and the current certificate of this node.
#[derive(Debug)]
pub struct NodeTls {
    pub(crate) mode: TlsMode,
    reloader: Option<Arc<CertReloader>>,
    /// The name of the cluster for which this node's certificate must be issued. The certificate
    /// must also be issued to the node named `node`.
    cluster: String,
    node: String,
    /// Counts failed handshakes and denied requests.
    pub rejections: RejectionCounters,
    log_limit: LogLimiter,
    /// The current problem with the certificate files, or an empty string if there is none.
    cert_error: Mutex<String>,
    /// The peers whose certificate this node has rejected at its last attempt to connect, with the problem.
    rejected_peers: Mutex<BTreeMap<String, &'static str>>,
}

impl NodeTls {
    /// Loads and validates the certificate, if one is configured.
    pub fn open(config: &NodeConfig) -> Result<Arc<Self>, TlsError> {
        let files = config.tls.files.clone();
        let tls = Self {
            mode: config.tls.mode,
            reloader: files.map(CertReloader::open).transpose()?.map(Arc::new),
            cluster: config.cluster.cluster.clone(),
            node: config.node.name.clone(),
            rejections: RejectionCounters::default(),
            log_limit: LogLimiter::default(),
            cert_error: Mutex::default(),
            rejected_peers: Mutex::default(),
        };
        if let Some(credentials) = tls.credentials() {
            tls.validate(&credentials)?;
            // Only log the error. At startup there is no previous certificate to fall back on, and
            // a single-node cluster has no peer that would reject this one.
            if let Err(error) = credentials.check_accepted_by(&credentials) {
                tracing::error!("other nodes will reject this node's certificate: {error}");
                tls.set_cert_error(error.to_string());
            }
        }
        Ok(Arc::new(tls))
    }

    #[cfg(test)]
    pub(crate) fn off() -> Arc<Self> {
        Arc::new(Self {
            mode: TlsMode::Off,
            reloader: None,
            cluster: String::new(),
            node: String::new(),
            rejections: RejectionCounters::default(),
            log_limit: LogLimiter::default(),
            cert_error: Mutex::default(),
            rejected_peers: Mutex::default(),
        })
    }

    /// Returns the current credentials, or `None` if TLS is off.
    pub(crate) fn credentials(&self) -> Option<Arc<Credentials>> {
        self.reloader.as_ref().map(|reloader| reloader.current())
    }

    /// Returns a dialer for TLS connections to the peer named `node`, or `None` if TLS is off.
    pub(crate) fn dialer(&self, node: &str) -> Option<Dialer> {
        let reloader = self.reloader.as_ref()?;
        Some(Dialer {
            reloader: Arc::clone(reloader),
            node: Some(node.to_owned()),
        })
    }

    /// Returns the earliest expiry time of the certificate and its CAs, in milliseconds since the Unix epoch.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        let expiry = self.credentials()?.own.as_ref()?.expiry_with_root;
        let since_epoch = expiry.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        u64::try_from(since_epoch.as_millis()).ok()
    }

    /// Returns why the certificate on disk is not in use or would be rejected by peers. Returns an
    /// empty string if there is no problem.
    pub(crate) fn cert_error(&self) -> String {
        let error = self.cert_error.lock();
        error.clone()
    }

    fn set_cert_error(&self, error: String) {
        *self.cert_error.lock() = error;
    }

    /// Returns whether peers reject the certificate as expired.
    pub(crate) fn has_expired(&self) -> bool {
        let expiry = self
            .credentials()
            .and_then(|credentials| Some(credentials.own.as_ref()?.expiry));
        expiry.is_some_and(|expiry| expiry < SystemTime::now())
    }

    /// Records an attempt to connect to `peer`. `error` is set if its TLS handshake has failed.
    pub(crate) fn record_dial(&self, peer: &str, error: Option<HandshakeError>) {
        let mut rejected = self.rejected_peers.lock();
        match error {
            Some(HandshakeError::Expired) => {
                rejected.insert(peer.to_owned(), "has expired or is not valid yet")
            }
            Some(HandshakeError::UntrustedCa) => {
                rejected.insert(peer.to_owned(), "was issued by an untrusted CA")
            }
            Some(_) | None => rejected.remove(peer),
        };
    }

    /// Returns what is wrong with the certificate of `peer`, or an empty string.
    pub(crate) fn peer_cert_problem(&self, peer: &str) -> &'static str {
        let rejected = self.rejected_peers.lock();
        rejected.get(peer).copied().unwrap_or_default()
    }

    /// Counts a failed handshake in the metrics and logs it, subject to a rate limit.
    pub(crate) fn record_failed_handshake(
        &self,
        port: &str,
        remote: SocketAddr,
        error: HandshakeError,
    ) {
        let why = error.metric_label();
        self.rejections
            .handshakes
            .get_or_create(&RejectionReason { why })
            .inc();
        if let Some(suppressed) = self.log_limit.allow() {
            tracing::warn!(port, %remote, suppressed, "TLS handshake failed: {error}");
        }
    }

    /// Reloads renewed certificates in the background until the returned handle is dropped.
    pub fn spawn_reloader(self: &Arc<Self>) -> AbortOnDrop {
        AbortOnDrop(tokio::spawn(reload_loop(Arc::clone(self))))
    }

    /// Checks that the certificate was issued to this node and has not expired. Peers would reject
    /// any other certificate, so it must not replace the current one.
    fn validate(&self, credentials: &Credentials) -> Result<(), TlsError> {
        let Some(cert) = &credentials.own else {
            return Err(TlsError::Invalid("the node has no certificate".to_owned()));
        };
        let expected = Identity::new(&self.cluster, Role::Node, &self.node);
        if expected.as_ref() != Some(&cert.identity) {
            let (cluster, node) = (&self.cluster, &self.node);
            let (found, found_cluster) = (&cert.identity, cert.identity.cluster());
            return Err(TlsError::Invalid(format!(
                "this is node {node} of cluster {cluster}, but the certificate was issued to {found} of cluster {found_cluster}"
            )));
        }
        if cert.expiry <= SystemTime::now() {
            return Err(TlsError::Invalid(
                "the certificate has expired, or that of an intermediate CA".to_owned(),
            ));
        }
        Ok(())
    }
}

impl NodeTls {
    /// Checks that `renewed` can replace the current certificate.
    ///
    /// Peers are assumed to trust the CAs that this node currently trusts, but not yet a CA that
    /// was just added to this node's file.
    fn validate_renewal(&self, renewed: &Credentials) -> Result<(), TlsError> {
        self.validate(renewed)?;
        renewed.check_accepted_by(renewed)?;
        let current = self.credentials();
        let is_trusted = current.is_none_or(|current| renewed.check_accepted_by(&current).is_ok());
        is_trusted.then_some(()).ok_or_else(|| {
            TlsError::Invalid(
                "the new certificate was issued by a CA that the other nodes do not trust yet; first install a ca.crt with both the \
                 old and the new CA on every node"
                    .to_owned(),
            )
        })
    }
}

async fn reload_loop(tls: Arc<NodeTls>) {
    let Some(reloader) = &tls.reloader else {
        return;
    };
    let mut has_startup_error = !tls.cert_error().is_empty();
    let mut ticks = interval(RELOAD_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match reloader.poll(|renewed| tls.validate_renewal(renewed)) {
            // The certificate from the start may have become valid since.
            Ok(ReloadOutcome::Unchanged) if has_startup_error => {
                let current = reloader.current();
                if current.check_accepted_by(&current).is_ok() {
                    has_startup_error = false;
                    tls.set_cert_error(String::new());
                }
            }
            Ok(ReloadOutcome::Unchanged) => {}
            Ok(ReloadOutcome::Renewed(_)) => {
                tracing::info!("loaded a renewed TLS certificate");
                tls.set_cert_error(String::new());
            }
            Err(error) => {
                has_startup_error = false;
                tracing::error!(
                    "cannot load the new TLS files; keeping the current certificate: {error}"
                );
                tls.set_cert_error(error.to_string());
            }
        }
    }
}
