//! The `admin.v1.Diagnostics` service, from which `kv debug bundle` collects a node's configuration,
//! metrics and events.
//!
//! Invariant: responses contain no keys, values or secrets. The log is left out for that reason.

use std::sync::Arc;

use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::diagnostics_server::Diagnostics;
use tonic::{Request, Response, Status};

use crate::config::{NodeConfig, VERSION};
use crate::exporter::Scraper;
use crate::history::EventLog;

/// The implementation of `admin.v1.Diagnostics`.
pub struct DiagnosticsService {
    scraper: Arc<Scraper>,
    configuration: String,
}

impl DiagnosticsService {
    /// Creates a service that reports `config` and the metrics of `scraper`.
    pub fn new(config: &NodeConfig, scraper: &Arc<Scraper>) -> Self {
        Self {
            scraper: Arc::clone(scraper),
            configuration: config.describe_without_secrets(),
        }
    }
}

#[tonic::async_trait]
impl Diagnostics for DiagnosticsService {
    async fn diagnose(
        &self,
        _request: Request<pb::DiagnoseRequest>,
    ) -> Result<Response<pb::DiagnoseResponse>, Status> {
        let metrics = self.scraper.render().await;
        let metrics = metrics.map_err(|_format| Status::internal("cannot encode the metrics"))?;
        let events = self.scraper.calls.history.events().to_vec();
        let events = events.iter().map(|event| pb::ObservedEvent {
            description: EventLog::label(event),
            from_ms: event.from_ms,
            to_ms: event.to_ms,
        });
        Ok(Response::new(pb::DiagnoseResponse {
            build: VERSION.clone(),
            configuration: self.configuration.clone(),
            metrics,
            events: events.collect(),
        }))
    }
}
