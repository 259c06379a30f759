//! Records which kinds of requests the cores have received, so that a test can find those that no swarm sends.

use std::collections::BTreeSet;
use std::fmt::{self, Debug, Write};

use meridian_core::api::request::{Request, ShardRequest};

/// Variants of the enums that make up a request, each with the name of its enum.
#[derive(Clone, Debug, Default)]
pub struct RequestKinds(BTreeSet<(&'static str, String)>);

/// Keeps the first text that is written, which is the name of the variant for a derived `Debug`.
struct VariantName(String);

impl Write for VariantName {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.push_str(text);
        Err(fmt::Error)
    }
}

impl RequestKinds {
    /// Returns whether a request has contained this variant of the enum `name`.
    pub fn contains(&self, name: &'static str, variant: &str) -> bool {
        self.0.contains(&(name, variant.to_owned()))
    }

    pub(crate) fn record(&mut self, request: &Request) {
        match request {
            Request::Shard(request) => self.insert("ShardRequest", request),
            Request::Control(request) => self.insert("ControlRequest", request),
            Request::Local(request) => self.insert("LocalRequest", request),
            Request::Internal(_) => {}
        }

        if let Request::Shard(ShardRequest::Read(read)) = request {
            self.insert("Query", &read.query);
        } else if let Request::Shard(ShardRequest::Write(_, kind)) = request {
            self.insert("WriteKind", kind);
        }
    }

    fn insert(&mut self, name: &'static str, value: &dyn Debug) {
        let mut variant = VariantName(String::new());
        if write!(variant, "{value:?}").is_err() {
            self.0.insert((name, variant.0));
        }
    }
}
