//! Turns object store errors into one-line messages with advice.

use object_store::Error;

use super::transport::innermost;
use crate::backup::now_ms;
use crate::json;

/// Maximum number of characters of a service's response to quote in a message.
const ANSWER_CHARS_MAX: usize = 200;

/// The S3 error code for a bucket that does not exist.
const NO_BUCKET: &str = "NoSuchBucket";

/// Returns whether `error` means that the bucket is missing, rather than an object in it.
pub(super) fn is_without_bucket(error: &Error) -> bool {
    tagged(&innermost(error), "Code") == Some(NO_BUCKET)
}

/// Returns a message with the destination, the problem and, if known, the fix.
pub(super) fn said(place: &str, error: &Error) -> String {
    let answer = innermost(error);
    let code = tagged(&answer, "Code");
    let why = match (code, tagged(&answer, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        _ => answer.chars().take(ANSWER_CHARS_MAX).collect(),
    };
    if let Some(advice) = advice(code.unwrap_or_default(), &answer) {
        return format!("{place}: {advice} ({why})");
    }
    if matches!(
        error,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. }
    ) {
        return format!(
            "{place}: access denied ({why}); the credentials must be allowed to list, read, write and delete objects at this destination"
        );
    }
    format!("{place}: {why}")
}

/// Returns advice for an S3 error `code`, or for a redirect or TLS error recognized in `response`.
fn advice(code: &str, answer: &str) -> Option<String> {
    let is_said = |words: &[&str]| words.iter().any(|word| answer.contains(word));
    Some(match code {
        "RequestTimeTooSkewed" | "RequestExpired" => {
            let there = tagged(answer, "ServerTime");
            let there = there.map_or_else(String::new, |time| format!(", and the server's time is {time}"));
            format!("the S3 service rejected the request because its clock and this machine's clock differ too much: {}{there}; \
                correct the clock that is wrong", own_time())
        }
        "ExpiredToken" | "TokenRefreshRequired" | "InvalidToken" => {
            "AWS_SESSION_TOKEN has expired or is invalid; obtain new credentials".to_owned()
        }
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => {
            "the S3 service rejected the credentials; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned()
        }
        "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded" | "XMinioStorageFull" => {
            "the bucket is full; delete old backups with `kv backup prune DEST --keep N`, or increase the bucket's quota".to_owned()
        }
        NO_BUCKET => "the bucket does not exist; check its name, or create it first".to_owned(),
        "AuthorizationHeaderMalformed" | "PermanentRedirect" | "IncorrectEndpoint" => {
            let region = tagged(answer, "Region").unwrap_or("the bucket's region");
            format!("the bucket is in another region; set AWS_REGION to {region}")
        }
        "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" => {
            "the S3 service requires the bucket name in the host name; set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true".to_owned()
        }
        _ if is_said(&["without LOCATION"]) => {
            "the bucket is in another region; set AWS_REGION to the bucket's region".to_owned()
        }
        _ if is_said(&["CaUsedAsEndEntity"]) => {
            "the S3 service uses a CA certificate as its server certificate; recreate the certificate with the openssl option \
             `-addext basicConstraints=critical,CA:FALSE`".to_owned()
        }
        _ if is_said(&["UnknownIssuer"]) => {
            "the TLS certificate of the S3 service is signed by an unknown CA; set AWS_CA_BUNDLE to a file that contains the \
             CA certificate".to_owned()
        }
        _ if is_said(&["certificate"]) && is_said(&["xpired", "NotValidYet", "not valid yet"]) => {
            format!("the TLS certificate of the S3 service has expired or is not valid yet; {}", own_time())
        }
        _ => return None,
    })
}

fn own_time() -> String {
    format!("this machine's time is {}", json::time(now_ms()))
}

/// Returns the text of the first XML element `tag` in `text`, unless it is empty.
fn tagged<'a>(text: &'a str, tag: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{tag}>"))?;
    let (inner, _) = rest.split_once(&format!("</{tag}>"))?;
    Some(inner).filter(|inner| !inner.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generic(answer: &str) -> Error {
        Error::Generic {
            store: "S3",
            source: answer.into(),
        }
    }

    fn denied(answer: &str) -> Error {
        Error::PermissionDenied {
            path: "backups".to_owned(),
            source: answer.into(),
        }
    }

    #[test]
    fn a_service_that_says_why_is_quoted_and_nothing_else_of_its_answer() {
        let answer = "503: <Error><Code>SlowDown</Code><Message>Reduce your rate</Message></Error>";
        assert_eq!(
            said("s3://b", &generic(answer)),
            "s3://b: SlowDown: Reduce your rate"
        );
        assert_eq!(said("s3://b", &generic("reset")), "s3://b: reset");
        let page = "x".repeat(9_000);
        assert!(said("s3://b", &generic(&page)).len() < 300);
    }

    #[test]
    fn whoever_is_refused_is_told_what_the_credentials_must_allow() {
        let said = said("s3://b", &denied("<Code>AccessDenied</Code>"));
        assert!(
            said.contains("AccessDenied") && said.contains("list, read, write"),
            "{said}"
        );
    }

    #[test]
    fn what_is_not_the_credentials_fault_is_not_told_as_that() {
        let skewed =
            "<Code>RequestTimeTooSkewed</Code><ServerTime>2026-12-22T01:30:00Z</ServerTime>";
        for (answer, advice) in [
            (
                skewed,
                "the server's time is 2026-12-22T01:30:00Z; correct the clock",
            ),
            ("<Code>ExpiredToken</Code>", "AWS_SESSION_TOKEN"),
            ("<Code>InvalidAccessKeyId</Code>", "AWS_ACCESS_KEY_ID"),
            (
                "<Code>SignatureDoesNotMatch</Code>",
                "AWS_SECRET_ACCESS_KEY",
            ),
            ("<Code>QuotaExceeded</Code>", "the bucket is full"),
            ("<Code>NoSuchBucket</Code>", "the bucket does not exist"),
            (
                "invalid peer certificate: Other(OtherError(CaUsedAsEndEntity))",
                "basicConstraints=critical,CA:FALSE",
            ),
            (
                "<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>",
                "AWS_REGION to eu-west-1",
            ),
            ("invalid peer certificate: UnknownIssuer", "AWS_CA_BUNDLE"),
            (
                "invalid peer certificate: certificate expired: …",
                "this machine's time is",
            ),
        ] {
            let said = said("s3://b", &denied(answer));
            assert!(said.contains(advice), "{said}");
            assert!(!said.contains("credentials must"), "{said}");
        }
    }
}
