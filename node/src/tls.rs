//! This node's certificate: judged at the start, renewed while it runs.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use meridian_tls::{Credentials, Dial, Identity, Keeper, Look, Role, TlsError, Trouble};
use tokio::time::{MissedTickBehavior, interval};

use crate::config::{NodeConfig, TlsMode};
use crate::links::log_limit::LogLimit;
use crate::metrics::{Refused, Why};
use crate::task::AbortOnDrop;

/// How often the files are looked at: three small reads.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What is spoken, and with which certificate.
#[derive(Debug)]
pub(crate) struct Tls {
    pub(crate) mode: TlsMode,
    keeper: Option<Arc<Keeper>>,
    /// Whose certificate it must be.
    cluster: String,
    node: String,
    pub(crate) refused: Refused,
    troubles: LogLimit,
    /// What is wrong with the files, while something is.
    unused: Mutex<String>,
}

impl Tls {
    /// Reads the certificate, where there is to be one.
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
            // There is no other to go on with, and a node alone in its cluster needs nobody to take it.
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

    /// What is shown now. None: TLS is not spoken.
    pub(crate) fn credentials(&self) -> Option<Arc<Credentials>> {
        self.keeper.as_ref().map(|keeper| keeper.current())
    }

    /// How another node is called, if by TLS.
    pub(crate) fn dial(&self, node: &str) -> Option<Dial> {
        let keeper = self.keeper.as_ref()?;
        Some(Dial {
            keeper: Arc::clone(keeper),
            node: Some(node.to_owned()),
        })
    }

    /// When the certificate ends, in milliseconds since 1970.
    pub(crate) fn ends_ms(&self) -> Option<u64> {
        let ends = self.credentials()?.own.as_ref()?.ends;
        let since = ends.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        u64::try_from(since.as_millis()).ok()
    }

    /// Why the certificate that lies in the files is not used, or serves nobody. Empty: all is well.
    pub(crate) fn trouble(&self) -> String {
        let unused = self.unused.lock().unwrap_or_else(PoisonError::into_inner);
        unused.clone()
    }

    fn note(&self, trouble: String) {
        *self.unused.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
    }

    /// Counts a connection that was not made, and says so.
    pub(crate) fn failed(&self, port: &str, remote: SocketAddr, trouble: Trouble) {
        let why = trouble.word();
        self.refused.handshakes.get_or_create(&Why { why }).inc();
        if let Some(suppressed) = self.troubles.allow() {
            tracing::warn!(port, %remote, suppressed, "TLS handshake failed: {trouble}");
        }
    }

    /// Takes new certificates for as long as it is held.
    pub(crate) fn watch(self: &Arc<Self>) -> AbortOnDrop {
        AbortOnDrop(tokio::spawn(look(Arc::clone(self))))
    }

    /// A certificate that no other node would take is worse than the one before.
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
    /// A certificate that is to follow the one in use. Other nodes trust the CAs that are trusted here now, and not yet what has just
    /// been put into this node's file.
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
