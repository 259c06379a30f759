//! Parses the location of a backup destination from the command line.

use std::path::PathBuf;

use crate::exit::Failure;

const ACCEPTED_FORMS: &str =
    "a backup destination is a directory path, file:DIRECTORY or s3://BUCKET/PREFIX";

/// Where backups are stored: a local directory, or a prefix in an S3 bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DestinationLocation {
    Directory(PathBuf),
    Bucket { bucket: String, prefix: String },
}

impl DestinationLocation {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        if let Some(rest) = text.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty() {
                return Err(invalid_location(text));
            }
            return Ok(Self::Bucket {
                bucket: bucket.to_owned(),
                prefix: prefix.trim_matches('/').to_owned(),
            });
        }
        if is_remote_address(text) {
            return Err(Failure::usage(format!(
                "{text:?} looks like an unsupported remote address: {ACCEPTED_FORMS}. For a local directory with that name, use ./{text}"
            )));
        }
        let dir = text.strip_prefix("file:").unwrap_or(text);
        let dir = dir.strip_prefix("//").unwrap_or(dir);
        if dir.is_empty() || dir.contains("://") {
            return Err(invalid_location(text));
        }
        Ok(Self::Directory(dir.into()))
    }
}

/// Returns whether `text` has a scheme or host before its path, as in `s3:b/x` and
/// `user@host:/srv/b`. A `file:` prefix always denotes a local path.
fn is_remote_address(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or(text);
    first.contains(':') && !text.starts_with("file:") && !text.contains("://")
}

fn invalid_location(text: &str) -> Failure {
    Failure::usage(format!("invalid destination {text:?}: {ACCEPTED_FORMS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_and_buckets_are_distinguished() {
        let bucket = |bucket: &str, prefix: &str| DestinationLocation::Bucket {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        };
        for (text, location) in [
            (
                "/var/backups",
                DestinationLocation::Directory("/var/backups".into()),
            ),
            ("backups", DestinationLocation::Directory("backups".into())),
            (
                "file:backups",
                DestinationLocation::Directory("backups".into()),
            ),
            (
                "file:///var/backups",
                DestinationLocation::Directory("/var/backups".into()),
            ),
            ("./s3:x", DestinationLocation::Directory("./s3:x".into())),
            ("file:s3:x", DestinationLocation::Directory("s3:x".into())),
            (
                "/srv/at 12:30",
                DestinationLocation::Directory("/srv/at 12:30".into()),
            ),
            ("s3://b", bucket("b", "")),
            ("s3://b/shop/nightly/", bucket("b", "shop/nightly")),
        ] {
            assert_eq!(
                DestinationLocation::parse(text).unwrap(),
                location,
                "{text}"
            );
        }
    }

    #[test]
    fn remote_address_is_rejected_unless_written_as_a_relative_path() {
        for text in ["s3:/buck/x", "s3:buck/x", "user@host:/srv/b", "host:b"] {
            let failure = DestinationLocation::parse(text).unwrap_err();
            assert_eq!(failure.code(), 2, "{text}");
            assert!(format!("{failure:?}").contains(&format!("./{text}")));
            assert!(
                DestinationLocation::parse(&format!("./{text}")).is_ok(),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_location_error_lists_the_accepted_forms() {
        for text in [
            "",
            "file:",
            "s3://",
            "s3:///prefix",
            "gs://bucket",
            "http://a/b",
        ] {
            let failure = DestinationLocation::parse(text).unwrap_err();
            assert_eq!(failure.code(), 2, "{text}");
            assert!(format!("{failure:?}").contains("s3://BUCKET"), "{text}");
        }
    }
}
