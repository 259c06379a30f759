//! The HTTP port for monitoring: the Prometheus metrics, and the liveness and readiness probes.

mod http;
mod probes;
mod scrape;

pub(crate) use http::serve;
pub(crate) use scrape::Scraper;
