//! The endpoints through which a client reaches the nodes, if it does not connect to them directly.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use meridian_tls::Dialer as TlsDialer;
use tonic::transport::Endpoint;

/// The path of a call to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    Proxied,
}

/// An address to connect to, with its TLS settings.
pub(crate) type DialSettings = (Endpoint, Option<TlsDialer>);

/// The endpoints of one client, and whether its calls go through them.
#[derive(Debug, Default)]
pub(crate) struct ProxyEndpoints {
    endpoints: Vec<DialSettings>,
    /// Whether the user has ruled out direct connections.
    pub(crate) is_required: bool,
    is_selected: AtomicBool,
    /// The index of the endpoint that new connections try first.
    preferred: AtomicUsize,
}

impl ProxyEndpoints {
    pub(crate) fn new(endpoints: Vec<DialSettings>, is_required: bool) -> Self {
        Self {
            endpoints,
            is_required,
            ..Self::default()
        }
    }

    pub(crate) fn route(&self) -> Route {
        if self.is_required || self.is_selected.load(Relaxed) {
            Route::Proxied
        } else {
            Route::Direct
        }
    }

    pub(crate) fn select(&self, route: Route) {
        self.is_selected.store(route == Route::Proxied, Relaxed);
    }

    /// Returns each endpoint with its index, starting with the preferred one.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = (usize, &DialSettings)> {
        let all = self.endpoints.iter().enumerate().cycle();
        all.skip(self.preferred.load(Relaxed))
            .take(self.endpoints.len())
    }

    pub(crate) fn prefer(&self, index: usize) {
        self.preferred.store(index, Relaxed);
    }
}
