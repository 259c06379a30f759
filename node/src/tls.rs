//! Manages this node's TLS certificate: validates it at startup, and reloads it when it is renewed.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use meridian_tls::{Credentials, Dial, Identity, Keeper, Look, Role, TlsError, Trouble};
use tokio::time::{MissedTickBehavior, interval};

use crate::config::{NodeConfig, TlsMode};
use crate::links::log_limit::LogLimit;
use crate::metrics::{Refused, Why};
use crate::task::AbortOnDrop;

/// The interval between checks of the certificate files. Each check reads three small files.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The TLS mode and the current certificate of this node.
#[derive(Debug)]
pub(crate) struct Tls {
    pub(crate) mode: TlsMode,
    keeper: Option<Arc<Keeper>>,
    /// The cluster for which the certificate must be issued. It must also name `node`.
    cluster: String,
    node: String,
    pub(crate) refused: Refused,
    troubles: LogLimit,
    /// The current problem with the certificate files, or an empty string if there is none.
    unused: Mutex<String>,
}

impl Tls {
    /// Loads and validates the certificate, if one is configured.
    pub(crate) fn open(config: &NodeConfig) -> Result<Arc<Self>, TlsError> {
        let files = config.tls.files.clone();
        let tls = Self {
            mode: config.tls.mode,
            keeper: files.map(Keeper::open).transpose()?.map(Arc::new),
            cluster: config.cluster.cluster.clone(),
            node: config.node.name.clone(),
            refused: Refused::default(),
            troubles: LogLimit::default(),
            unused: Mutex::default(),
        };
        if let Some(credentials) = tls.credentials() {
            tls.judge(&credentials)?;
            // Only log the error. At startup there is no previous certificate to fall back on, and
            // a single-node cluster has no peer that would reject this one.
            if let Err(error) = credentials.are_taken_by(&credentials) {
                tracing::error!("other nodes will reject this node's certificate: {error}");
                tls.note(error.to_string());
            }
        }
        Ok(Arc::new(tls))
    }

    #[cfg(test)]
    pub(crate) fn off() -> Arc<Self> {
        Arc::new(Self {
            mode: TlsMode::Off,
            keeper: None,
            cluster: String::new(),
            node: String::new(),
            refused: Refused::default(),
            troubles: LogLimit::default(),
            unused: Mutex::default(),
        })
    }

    /// Returns the current credentials, or `None` if TLS is off.
    pub(crate) fn credentials(&self) -> Option<Arc<Credentials>> {
        self.keeper.as_ref().map(|keeper| keeper.current())
    }

    /// Returns a dialer for TLS connections to the peer named `node`, or `None` if TLS is off.
    pub(crate) fn dial(&self, node: &str) -> Option<Dial> {
        let keeper = self.keeper.as_ref()?;
        Some(Dial {
            keeper: Arc::clone(keeper),
            node: Some(node.to_owned()),
        })
    }

    /// Returns the expiry time of the certificate, in milliseconds since the Unix epoch.
    pub(crate) fn ends_ms(&self) -> Option<u64> {
        let ends = self.credentials()?.own.as_ref()?.ends;
        let since = ends.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        u64::try_from(since.as_millis()).ok()
    }

    /// Returns why the certificate on disk is not in use or would be rejected by peers. Returns an
    /// empty string if there is no problem.
    pub(crate) fn trouble(&self) -> String {
        let unused = self.unused.lock().unwrap_or_else(PoisonError::into_inner);
        unused.clone()
    }

    fn note(&self, trouble: String) {
        *self.unused.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
    }

    /// Counts a failed handshake in the metrics and logs it, subject to a rate limit.
    pub(crate) fn failed(&self, port: &str, remote: SocketAddr, trouble: Trouble) {
        let why = trouble.word();
        self.refused.handshakes.get_or_create(&Why { why }).inc();
        if let Some(suppressed) = self.troubles.allow() {
            tracing::warn!(port, %remote, suppressed, "TLS handshake failed: {trouble}");
        }
    }

    /// Reloads renewed certificates in the background until the returned handle is dropped.
    pub(crate) fn watch(self: &Arc<Self>) -> AbortOnDrop {
        AbortOnDrop(tokio::spawn(look(Arc::clone(self))))
    }

    /// Checks that the certificate was issued to this node and has not expired. Peers would reject
    /// any other certificate, so it must not replace the current one.
    fn judge(&self, credentials: &Credentials) -> Result<(), TlsError> {
        let Some(own) = &credentials.own else {
            return Err(TlsError::Refused("the node has no certificate".to_owned()));
        };
        let wanted = Identity::new(&self.cluster, Role::Node, &self.node);
        if wanted.as_ref() != Some(&own.identity) {
            let (cluster, node) = (&self.cluster, &self.node);
            let (found, of) = (&own.identity, own.identity.cluster());
            return Err(TlsError::Refused(format!(
                "this is node {node} of cluster {cluster}, but the certificate was issued to {found} of cluster {of}"
            )));
        }
        if own.ends <= SystemTime::now() {
            return Err(TlsError::Refused("the certificate has expired".to_owned()));
        }
        Ok(())
    }
}

impl Tls {
    /// Checks that `renewed` can replace the current certificate.
    ///
    /// Peers are assumed to trust the CAs that this node currently trusts, but not yet a CA that
    /// was just added to this node's file.
    fn may_follow(&self, renewed: &Credentials) -> Result<(), TlsError> {
        self.judge(renewed)?;
        renewed.are_taken_by(renewed)?;
        let current = self.credentials();
        let known = current.is_none_or(|current| renewed.are_taken_by(&current).is_ok());
        known.then_some(()).ok_or_else(|| {
            TlsError::Refused(
                "the new certificate was issued by a CA that the other nodes do not trust yet; first install a ca.crt with both the \
                 old and the new CA on every node"
                    .to_owned(),
            )
        })
    }
}

async fn look(tls: Arc<Tls>) {
    let Some(keeper) = &tls.keeper else {
        return;
    };
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match keeper.look(|renewed| tls.may_follow(renewed)) {
            Ok(Look::Same) => {}
            Ok(Look::Renewed(_)) => {
                tracing::info!("loaded a renewed TLS certificate");
                tls.note(String::new());
            }
            Err(error) => {
                tracing::error!(
                    "cannot load the new TLS files; keeping the current certificate: {error}"
                );
                tls.note(error.to_string());
            }
        }
    }
}
