//! The HTTP port for monitoring: the Prometheus metrics, and the liveness and readiness probes.

mod http;
mod probes;
mod scrape;

pub use http::serve;
pub use scrape::Scraper;
