//! Parses the location of a backup destination from the command line.

use std::path::PathBuf;

use crate::exit::Failure;

const FORMS: &str =
    "a backup destination is a directory path, file:DIRECTORY or s3://BUCKET/PREFIX";

/// The location of a backup destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Folder(PathBuf),
    Bucket { bucket: String, prefix: String },
}

impl Place {
    pub(super) fn of(text: &str) -> Result<Self, Failure> {
        if let Some(rest) = text.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty() {
                return Err(refused(text));
            }
            return Ok(Self::Bucket {
                bucket: bucket.to_owned(),
                prefix: prefix.trim_matches('/').to_owned(),
            });
        }
        if is_address(text) {
            return Err(Failure::usage(format!(
                "{text:?} looks like an unsupported remote address: {FORMS}. For a local directory with that name, use ./{text}"
            )));
        }
        let folder = text.strip_prefix("file:").unwrap_or(text);
        let folder = folder.strip_prefix("//").unwrap_or(folder);
        if folder.is_empty() || folder.contains("://") {
            return Err(refused(text));
        }
        Ok(Self::Folder(folder.into()))
    }
}

/// Returns whether `text` has a scheme or host before its path, as in `s3:b/x` and
/// `user@host:/srv/b`. A `file:` prefix always denotes a local path.
fn is_address(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or(text);
    first.contains(':') && !text.starts_with("file:") && !text.contains("://")
}

fn refused(text: &str) -> Failure {
    Failure::usage(format!("invalid destination {text:?}: {FORMS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_and_buckets_are_told_apart() {
        let bucket = |bucket: &str, prefix: &str| Place::Bucket {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        };
        for (text, place) in [
            ("/var/backups", Place::Folder("/var/backups".into())),
            ("backups", Place::Folder("backups".into())),
            ("file:backups", Place::Folder("backups".into())),
            ("file:///var/backups", Place::Folder("/var/backups".into())),
            ("./s3:x", Place::Folder("./s3:x".into())),
            ("file:s3:x", Place::Folder("s3:x".into())),
            ("/srv/at 12:30", Place::Folder("/srv/at 12:30".into())),
            ("s3://b", bucket("b", "")),
            ("s3://b/shop/nightly/", bucket("b", "shop/nightly")),
        ] {
            assert_eq!(Place::of(text).unwrap(), place, "{text}");
        }
    }

    #[test]
    fn an_address_is_not_taken_for_a_folder_and_one_of_that_name_can_be_given() {
        for text in ["s3:/buck/x", "s3:buck/x", "user@host:/srv/b", "host:b"] {
            let failure = Place::of(text).unwrap_err();
            assert_eq!(failure.code(), 2, "{text}");
            assert!(format!("{failure:?}").contains(&format!("./{text}")));
            assert!(Place::of(&format!("./{text}")).is_ok(), "{text}");
        }
    }

    #[test]
    fn what_is_neither_is_refused_with_the_forms_that_are() {
        for text in [
            "",
            "file:",
            "s3://",
            "s3:///prefix",
            "gs://bucket",
            "http://a/b",
        ] {
            let failure = Place::of(text).unwrap_err();
            assert_eq!(failure.code(), 2, "{text}");
            assert!(format!("{failure:?}").contains("s3://BUCKET"), "{text}");
        }
    }
}
