//! Turns object store errors into one-line messages with advice.

use object_store::Error;

use super::s3_transport::root_cause;
use crate::backup::now_ms;
use crate::json;

/// Maximum number of characters of a service's response to quote in a message.
const RESPONSE_CHARS_MAX: usize = 200;

/// The S3 error code for a bucket that does not exist.
const NO_SUCH_BUCKET: &str = "NoSuchBucket";

/// Returns whether `error` means that the bucket is missing, rather than an object in it.
pub(super) fn is_bucket_missing(error: &Error) -> bool {
    xml_element(&root_cause(error), "Code") == Some(NO_SUCH_BUCKET)
}

/// Returns a message with the destination, the problem and, if known, the fix.
pub(super) fn describe(location: &str, error: &Error) -> String {
    let response = root_cause(error);
    let code = xml_element(&response, "Code");
    let cause = match (code, xml_element(&response, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        _ => response.chars().take(RESPONSE_CHARS_MAX).collect(),
    };
    if let Some(advice) = advice(code.unwrap_or_default(), &response) {
        return format!("{location}: {advice} ({cause})");
    }
    if matches!(
        error,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. }
    ) {
        return format!(
            "{location}: access denied ({cause}); the credentials must be allowed to list, read, write and delete objects at this destination"
        );
    }
    format!("{location}: {cause}")
}

/// Returns advice for an S3 error `code`, or for a redirect or TLS error recognized in `response`.
fn advice(code: &str, response: &str) -> Option<String> {
    let contains_any = |words: &[&str]| words.iter().any(|word| response.contains(word));
    Some(match code {
        "RequestTimeTooSkewed" | "RequestExpired" => {
            let server_time = xml_element(response, "ServerTime");
            let server_time = server_time.map_or_else(String::new, |time| format!(", and the server's time is {time}"));
            format!("the S3 service rejected the request because its clock and this machine's clock differ too much: {}{server_time}; \
                correct the clock that is wrong", describe_local_time())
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
        NO_SUCH_BUCKET => "the bucket does not exist; check its name, or create it first".to_owned(),
        "AuthorizationHeaderMalformed" | "PermanentRedirect" | "IncorrectEndpoint" => {
            let region = xml_element(response, "Region").unwrap_or("the bucket's region");
            format!("the bucket is in another region; set AWS_REGION to {region}")
        }
        "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" => {
            "the S3 service requires the bucket name in the host name; set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true".to_owned()
        }
        _ if contains_any(&["without LOCATION"]) => {
            "the bucket is in another region; set AWS_REGION to the bucket's region".to_owned()
        }
        _ if contains_any(&["CaUsedAsEndEntity"]) => {
            "the S3 service uses a CA certificate as its server certificate; recreate the certificate with the openssl option \
             `-addext basicConstraints=critical,CA:FALSE`".to_owned()
        }
        _ if contains_any(&["UnknownIssuer"]) => {
            "the TLS certificate of the S3 service is signed by an unknown CA; set AWS_CA_BUNDLE to a file that contains the \
             CA certificate".to_owned()
        }
        _ if contains_any(&["certificate"]) && contains_any(&["xpired", "NotValidYet", "not valid yet"]) => {
            format!("the TLS certificate of the S3 service has expired or is not valid yet; {}", describe_local_time())
        }
        _ => return None,
    })
}

fn describe_local_time() -> String {
    format!("this machine's time is {}", json::time(now_ms()))
}

/// Returns the text of the first XML element `tag` in `text`, unless it is empty.
fn xml_element<'a>(text: &'a str, tag: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{tag}>"))?;
    let (inner, _) = rest.split_once(&format!("</{tag}>"))?;
    Some(inner).filter(|inner| !inner.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generic(response: &str) -> Error {
        Error::Generic {
            store: "S3",
            source: response.into(),
        }
    }

    fn denied(response: &str) -> Error {
        Error::PermissionDenied {
            path: "backups".to_owned(),
            source: response.into(),
        }
    }

    #[test]
    fn only_the_code_and_message_of_a_service_error_are_quoted() {
        let response =
            "503: <Error><Code>SlowDown</Code><Message>Reduce your rate</Message></Error>";
        assert_eq!(
            describe("s3://b", &generic(response)),
            "s3://b: SlowDown: Reduce your rate"
        );
        assert_eq!(describe("s3://b", &generic("reset")), "s3://b: reset");
        let page = "x".repeat(9_000);
        assert!(describe("s3://b", &generic(&page)).len() < 300);
    }

    #[test]
    fn access_denied_error_lists_the_required_permissions() {
        let message = describe("s3://b", &denied("<Code>AccessDenied</Code>"));
        assert!(
            message.contains("AccessDenied") && message.contains("list, read, write"),
            "{message}"
        );
    }

    #[test]
    fn known_errors_get_specific_advice_instead_of_the_permissions_hint() {
        let skewed =
            "<Code>RequestTimeTooSkewed</Code><ServerTime>2026-12-22T01:30:00Z</ServerTime>";
        for (response, advice) in [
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
            let message = describe("s3://b", &denied(response));
            assert!(message.contains(advice), "{message}");
            assert!(!message.contains("credentials must"), "{message}");
        }
    }
}
