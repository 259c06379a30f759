//! Selects the source of the S3 credentials from environment variables.
//!
//! Invariant: no builder is returned without all settings of one source. Otherwise, `object_store` would query the instance
//! metadata service of the machine that it runs on.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use crate::exit::Failure;

/// The variables that each source requires, in the order of precedence of the AWS SDKs.
const SOURCES: [&[(&str, Key)]; 4] = [
    &[
        ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
        ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
    ],
    &[
        ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
        ("AWS_ROLE_ARN", Key::RoleArn),
    ],
    &[(
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        Key::ContainerCredentialsRelativeUri,
    )],
    &[
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            Key::ContainerCredentialsFullUri,
        ),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            Key::ContainerAuthorizationTokenFile,
        ),
    ],
];

const OPTIONAL: [(&str, Key); 3] = [
    ("AWS_SESSION_TOKEN", Key::Token),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
];

/// Variables from which other AWS tools obtain credentials, but which `kv` ignores.
const IGNORED: [&str; 3] = [
    "AWS_PROFILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_CONFIG_FILE",
];

/// Returns a builder for the first source of which any variable is set.
pub(super) fn builder_with_credentials(
    bucket: &str,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<AmazonS3Builder, Failure> {
    let is_set = |name: &str| environment(name).is_some();
    let Some(source) = SOURCES
        .into_iter()
        .find(|source| source.iter().any(|(name, _)| is_set(name)))
    else {
        return Err(no_credentials(
            bucket,
            IGNORED.into_iter().find(|name| is_set(name)),
        ));
    };
    if let Some((missing, _)) = source.iter().find(|(name, _)| !is_set(name)) {
        return Err(Failure::usage(format!(
            "incomplete credentials for s3://{bucket}: also set {missing}"
        )));
    }

    let sts = environment("AWS_ENDPOINT_URL_STS").or_else(|| environment("AWS_ENDPOINT_URL"));
    let is_web_identity = source
        .iter()
        .any(|(_, key)| *key == Key::WebIdentityTokenFile);
    if is_web_identity && sts.is_some_and(|url| !url.to_lowercase().starts_with("https://")) {
        return Err(Failure::usage(
            "a web identity token is sent only over HTTPS: set AWS_ENDPOINT_URL_STS to an https:// URL",
        ));
    }

    // A token that is meant for another service must not be sent to Amazon's STS.
    let fallback = environment("AWS_ENDPOINT_URL").map(|url| (Key::StsEndpoint, url));
    let settings = source
        .iter()
        .chain(&OPTIONAL)
        .filter_map(|(name, key)| Some((*key, environment(name)?)));
    Ok(fallback
        .into_iter()
        .chain(settings)
        .fold(AmazonS3Builder::new(), |builder, (key, value)| {
            builder.with_config(key, value)
        }))
}

fn no_credentials(bucket: &str, ignored: Option<&str>) -> Failure {
    let ignored = ignored.map_or_else(String::new, |name| {
        format!(
            "; {name} is set, but kv ignores it; to print the AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to use, run `aws configure \
             export-credentials --format env`"
        )
    });
    Failure::usage(format!(
        "no credentials for s3://{bucket}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (and AWS_SESSION_TOKEN for \
         temporary credentials), or use a workload identity{ignored}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_that_lacks_a_variable_is_rejected_with_its_name() {
        for source in SOURCES.into_iter().filter(|source| source.len() == 2) {
            for (given, missing) in [(source[0].0, source[1].0), (source[1].0, source[0].0)] {
                let failure =
                    builder_with_credentials("b", |name| (name == given).then(|| "x".to_owned()))
                        .unwrap_err();
                assert!(format!("{failure:?}").contains(&format!("also set {missing}")));
            }
        }
    }
}
