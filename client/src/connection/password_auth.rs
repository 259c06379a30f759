//! Password authentication, which adds an `authorization` header to every call.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use crate::connection::verified_channel::VerifiedChannel;
use crate::values::error::Error;

/// A channel that adds the user's credentials, if any, to every call.
pub(crate) type AuthenticatedChannel = InterceptedService<VerifiedChannel, LoginInterceptor>;

/// A gRPC interceptor that adds a user name and password to every call, as an `authorization`
/// header. The default adds none. It also adds the task's `traceparent`.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoginInterceptor(Option<MetadataValue<Ascii>>);

impl LoginInterceptor {
    pub(crate) fn new(name: &str, password: &str) -> Result<Self, Error> {
        if name.is_empty() || name.contains(':') {
            return Err(Error::invalid(format!(
                "invalid user name {name:?}: it must not be empty or contain a colon"
            )));
        }
        let encoded = STANDARD.encode(format!("{name}:{password}"));
        let value = format!("Basic {encoded}").parse::<MetadataValue<Ascii>>();
        let mut value = value.map_err(|error| Error::invalid(error.to_string()))?;
        // Keep the credentials out of the `Debug` output of a request.
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }

    /// Wraps a channel so that its calls carry these credentials.
    pub(crate) fn wrap_channel<C>(&self, channel: C) -> InterceptedService<C, Self> {
        InterceptedService::new(channel, self.clone())
    }
}

impl Interceptor for LoginInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", value.clone());
        }
        if let Some(value) = crate::values::trace::current().and_then(|text| text.parse().ok()) {
            request
                .metadata_mut()
                .insert(meridian_proto::trace::TRACEPARENT_KEY, value);
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_carries_credentials_and_debug_output_hides_them() {
        let mut login = LoginInterceptor::new("alice", "secret").unwrap();
        let request = login.call(Request::new(())).unwrap();
        let value = request.metadata().get("authorization").unwrap();
        assert_eq!(value.as_bytes(), b"Basic YWxpY2U6c2VjcmV0");
        let encoded = "YWxpY2U6c2VjcmV0";
        assert!(!format!("{login:?} {request:?}").contains(encoded));
    }

    #[test]
    fn empty_name_or_name_with_colon_is_rejected() {
        assert!(LoginInterceptor::new("a:b", "c").is_err());
        assert!(LoginInterceptor::new("", "c").is_err());
    }
}
