//! Configures the client of an S3-compatible bucket from environment variables.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::RetryPolicy;
use super::addressing::{BucketEndpoint, VIRTUAL_HOSTED, parse_setting};
use super::s3_credentials::builder_with_credentials;
use super::s3_transport::S3Transport;
use crate::exit::Failure;

/// The region that is used if none is configured, as in other S3 clients.
const DEFAULT_REGION: &str = "us-east-1";

/// Two S3 clients for the same bucket: one that sends no checksum with uploads, and one that does.
#[derive(Clone, Debug)]
pub(super) struct BucketClients {
    pub(super) store: Arc<dyn ObjectStore>,
    /// The client that sends a checksum with every put. Some services require a checksum, and
    /// others reject it.
    pub(super) checksum_store: Arc<dyn ObjectStore>,
}

/// Opens a bucket with the credentials and settings from `environment`.
pub(super) fn open(
    bucket: &str,
    prefix: &str,
    environment: impl Fn(&str) -> Option<String>,
    retry: RetryPolicy,
) -> Result<BucketClients, Failure> {
    let environment = |name: &str| environment(name).filter(|value| !value.is_empty());
    let region = environment("AWS_REGION").or_else(|| environment("AWS_DEFAULT_REGION"));
    let virtual_hosted = environment(VIRTUAL_HOSTED)
        .map(|value| parse_setting(&value))
        .transpose()?;
    let mut builder = builder_with_credentials(bucket, environment)?
        .with_bucket_name(bucket)
        .with_region(region.unwrap_or_else(|| DEFAULT_REGION.to_owned()))
        .with_virtual_hosted_style_request(virtual_hosted == Some(true))
        .with_http_connector(S3Transport::new(environment)?)
        .with_retry(RetryConfig {
            max_retries: retry.retries,
            retry_timeout: retry.timeout,
            ..RetryConfig::default()
        })
        // Not every service supports bulk deletes.
        .with_disable_bulk_delete(true);
    if let Some((name, url)) = endpoint(environment) {
        let endpoint = BucketEndpoint::resolve(bucket, name, &url, virtual_hosted)?;
        let options = ClientOptions::new().with_allow_http(endpoint.is_http);
        builder = builder
            .with_client_options(options)
            .with_virtual_hosted_style_request(endpoint.is_virtual_hosted)
            .with_endpoint(endpoint.url);
    }
    let build = |builder: AmazonS3Builder| {
        let store = builder.build();
        let store = store.map_err(|error| {
            Failure::usage(format!(
                "invalid S3 configuration for s3://{bucket}: {error}"
            ))
        })?;
        Ok::<Arc<dyn ObjectStore>, Failure>(Arc::new(PrefixStore::new(store, prefix)))
    };
    Ok(BucketClients {
        store: build(builder.clone())?,
        checksum_store: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
    })
}

/// Returns the name and the value of the environment variable that sets a custom S3 endpoint, if
/// any.
pub(in crate::backup) fn endpoint(
    environment: impl Fn(&str) -> Option<String>,
) -> Option<(&'static str, String)> {
    let vars = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"].into_iter();
    let mut vars = vars.filter_map(|name| Some((name, environment(name)?)));
    vars.find(|(_, url)| !url.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CREDENTIALS: [(&str, &str); 2] = [
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];

    fn open_with_env(vars: &[(&str, &str)]) -> Result<BucketClients, Failure> {
        let environment = |name: &str| {
            let found = vars.iter().find(|(vars, _)| *vars == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        open("b", "shop", environment, RetryPolicy::default())
    }

    fn open_with_extra_var(extra: (&str, &str)) -> Result<BucketClients, Failure> {
        open_with_env(&[&CREDENTIALS[..], &[extra]].concat())
    }

    #[test]
    fn no_store_is_created_without_credentials() {
        let key = ("AWS_ACCESS_KEY_ID", "key");
        for vars in [&[][..], &[key], &[key, ("AWS_SECRET_ACCESS_KEY", "")]] {
            let failure = open_with_env(vars).unwrap_err();
            assert_eq!(failure.code(), 2);
            assert!(format!("{failure:?}").contains("AWS_SECRET_ACCESS_KEY"));
        }
        let failure = open_with_env(&[("AWS_PROFILE", "backup")]).unwrap_err();
        assert!(format!("{failure:?}").contains("AWS_PROFILE is set, but kv ignores it"));
    }

    #[test]
    fn endpoint_that_is_not_a_url_is_rejected() {
        assert!(open_with_env(&CREDENTIALS).is_ok());
        for (url, is_valid) in [
            ("https://minio.example:9000", true),
            ("minio.example:9000", false),
            ("http://", false),
            ("ftp://a", false),
        ] {
            for name in ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
                let result = open_with_extra_var((name, url));
                assert_eq!(result.is_ok(), is_valid, "{url}");
                let message = format!("{result:?}");
                assert!(
                    is_valid || message.contains(&format!("{name} is")),
                    "{message}"
                );
            }
        }
    }

    #[test]
    fn invalid_addressing_style_is_rejected() {
        assert!(open_with_extra_var((VIRTUAL_HOSTED, "true")).is_ok());
        assert_eq!(
            open_with_extra_var((VIRTUAL_HOSTED, "maybe"))
                .unwrap_err()
                .code(),
            2
        );
    }

    #[test]
    fn invalid_ca_bundle_is_rejected_with_its_file_name() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        let file = file.to_str().unwrap();
        let open_error = || {
            format!(
                "{:?}",
                open_with_extra_var(("AWS_CA_BUNDLE", file)).unwrap_err()
            )
        };
        assert!(open_error().contains(file), "{}", open_error());
        std::fs::write(file, "no certificate").unwrap();
        assert!(open_error().contains("no certificate"), "{}", open_error());
    }
}
