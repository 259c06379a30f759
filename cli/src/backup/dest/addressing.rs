//! Chooses between path-style (`HOST/BUCKET/KEY`) and virtual-hosted (`BUCKET.HOST/KEY`) requests
//! to an S3 endpoint.
//!
//! A host name that begins with the bucket's name does not prove virtual-hosted style:
//! `backup.example.com` may be a path-style service with a bucket `backup`. A wrong guess writes
//! into another bucket, so the style is inferred only for known providers.

use crate::exit::Failure;

/// The environment variable that selects between virtual-hosted (`BUCKET.HOST/KEY`) and path-style
/// (`HOST/BUCKET/KEY`) S3 requests.
pub(super) const VIRTUAL_HOSTED: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";

/// Host patterns of the S3 services that accept only virtual-hosted requests (`BUCKET.HOST/KEY`). A
/// trailing `*` in a DNS label matches the rest of that label.
const VIRTUAL_HOSTED_ONLY: &[&str] = &[
    "*.aliyuncs.com",
    "s3.*.aliyuncs.com",
    "cos*.*.myqcloud.com",
    "cos*.*.tencentcos.cn",
];

/// Host patterns of the S3 services that accept both virtual-hosted (`BUCKET.HOST/KEY`) and
/// path-style (`HOST/BUCKET/KEY`) requests.
const BOTH_STYLES: &[&str] = &[
    "s3*.amazonaws.com",
    "s3*.*.amazonaws.com",
    "s3*.dualstack.*.amazonaws.com",
    "s3.*.amazonaws.com.cn",
    "storage.googleapis.com",
    "*.digitaloceanspaces.com",
    "s3.*.backblazeb2.com",
    "s3.wasabisys.com",
    "s3.*.wasabisys.com",
];

/// The URL to which the requests for one bucket are sent.
#[derive(Debug)]
pub(super) struct BucketEndpoint {
    pub(super) url: String,
    /// Whether the connection is plain HTTP, without TLS.
    pub(super) is_http: bool,
    /// Whether the host name selects the bucket, in which case the path must not.
    pub(super) is_virtual_hosted: bool,
}

impl BucketEndpoint {
    /// Determines the URL and addressing style for requests to `bucket` at the S3 service `url`,
    /// which is the value of the environment variable `name`. `setting` is the value of
    /// [`VIRTUAL_HOSTED`], and overrides the inferred style.
    pub(super) fn resolve(
        bucket: &str,
        name: &str,
        url: &str,
        setting: Option<bool>,
    ) -> Result<Self, Failure> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let is_host = !rest.is_empty() && !rest.contains(char::is_whitespace);
        if !(is_host && ["http", "https"].contains(&scheme)) {
            return Err(Failure::usage(format!(
                "{name} is {url:?}, which is not a valid URL; use https://HOST or http://HOST:PORT"
            )));
        }
        let host = rest
            .split(['/', ':'])
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let service = host.strip_prefix(&format!("{}.", bucket.to_ascii_lowercase()));
        let is_bucket_host = service.is_some_and(is_known_provider);
        let is_virtual_hosted =
            setting.unwrap_or_else(|| is_bucket_host || matches_any(VIRTUAL_HOSTED_ONLY, &host));
        // The host of a known service may begin with the bucket's name by coincidence, as with a
        // bucket `storage` at Google.
        let names_bucket = is_bucket_host || (service.is_some() && !is_known_provider(&host));
        let url = if is_virtual_hosted && !names_bucket {
            format!("{scheme}://{bucket}.{rest}")
        } else {
            url.to_owned()
        };
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            is_http: scheme == "http",
            is_virtual_hosted,
        })
    }
}

/// Parses the value of [`VIRTUAL_HOSTED`].
pub(super) fn parse_setting(value: &str) -> Result<bool, Failure> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(Failure::usage(format!(
            "{VIRTUAL_HOSTED} is {value:?}; set it to true or false"
        ))),
    }
}

fn is_known_provider(host: &str) -> bool {
    matches_any(VIRTUAL_HOSTED_ONLY, host) || matches_any(BOTH_STYLES, host)
}

fn matches_any(patterns: &[&str], host: &str) -> bool {
    let matches_label = |(pattern, label): (&str, &str)| match pattern.strip_suffix('*') {
        Some(prefix) => label.starts_with(prefix),
        None => label == pattern,
    };
    patterns.iter().any(|pattern| {
        let (pattern, host) = (pattern.split('.'), host.split('.'));
        pattern.clone().count() == host.clone().count() && pattern.zip(host).all(matches_label)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the URL that requests to `bucket` at `host` would use, without its scheme. No
    /// request is sent.
    fn bucket_url(bucket: &str, host: &str, setting: Option<bool>) -> String {
        let url = format!("https://{host}/");
        let endpoint = BucketEndpoint::resolve(bucket, "AWS_ENDPOINT_URL", &url, setting).unwrap();
        let url = endpoint.url.strip_prefix("https://").unwrap();
        if endpoint.is_virtual_hosted {
            url.to_owned()
        } else {
            format!("{url}/{bucket}")
        }
    }

    #[test]
    fn host_that_begins_with_the_bucket_name_by_coincidence_is_path_style() {
        for (bucket, host) in [
            ("backup", "backup.example.test"),
            ("backup", "backup.example.test:9000"),
            ("127", "127.0.0.1:9000"),
            ("backup", "backup.s3.amazonaws.com.example.test"),
            ("backup", "backup.minio.notaliyuncs.com"),
            ("storage", "storage.googleapis.com"),
            ("nyc3", "nyc3.digitaloceanspaces.com"),
        ] {
            assert_eq!(bucket_url(bucket, host, None), format!("{host}/{bucket}"));
        }
    }

    #[test]
    fn bucket_host_of_a_known_provider_is_used_unchanged() {
        for host in [
            "backup.s3.eu-central-1.amazonaws.com",
            "backup.S3.amazonaws.com:443",
            "backup.nyc3.digitaloceanspaces.com",
            "backup.oss-eu-central-1.aliyuncs.com",
            "backup.cos.ap-guangzhou.myqcloud.com",
        ] {
            assert_eq!(bucket_url("backup", host, None), host);
        }
    }

    #[test]
    fn provider_without_path_style_gets_the_bucket_in_the_host() {
        for (bucket, host) in [
            ("backup", "oss-eu-central-1.aliyuncs.com"),
            ("cos", "cos.ap-guangzhou.myqcloud.com"),
        ] {
            assert_eq!(bucket_url(bucket, host, None), format!("{bucket}.{host}"));
        }
    }

    #[test]
    fn setting_overrides_the_inferred_style() {
        for host in ["example.test", "backup.example.test"] {
            assert_eq!(
                bucket_url("backup", host, Some(true)),
                "backup.example.test"
            );
        }
        let host = "oss-eu-central-1.aliyuncs.com";
        assert_eq!(
            bucket_url("backup", host, Some(false)),
            format!("{host}/backup")
        );
    }

    #[test]
    fn non_boolean_setting_is_a_usage_error() {
        assert!(parse_setting("TRUE").unwrap() && !parse_setting("0").unwrap());
        let failure = parse_setting("virtual").unwrap_err();
        assert_eq!(failure.code(), 2);
        assert!(format!("{failure:?}").contains(VIRTUAL_HOSTED));
    }
}
