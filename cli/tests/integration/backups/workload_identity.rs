//! Tests of S3 credentials that a token service on loopback issues.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use super::{Fixture, stderr_text};

const STS_RESPONSE: &str = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
    <AccessKeyId>someone</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>t</SessionToken>\
    <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
const POD_IDENTITY_RESPONSE: &str = r#"{"AccessKeyId":"someone","SecretAccessKey":"secret","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#;

/// Answers the requests that contain the token `good-token` with `credentials`. Returns the URL.
fn serve_credentials(credentials: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map(Result::unwrap) {
            let head: String = BufReader::new(&socket)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty())
                .collect();
            let (status, body) = if head.contains("good-token") {
                ("200 OK", credentials)
            } else {
                ("403 Forbidden", "unknown token")
            };
            write!(
                socket,
                "HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}"
            )
            .unwrap();
        }
    });
    url
}

#[tokio::test]
async fn valid_token_is_exchanged_for_credentials_and_a_rejected_one_is_not_printed() {
    let web_identity = vec![
        ("AWS_ENDPOINT_URL_STS", serve_credentials(STS_RESPONSE)),
        ("AWS_ROLE_ARN", "backup".to_owned()),
    ];
    let pod_identity = vec![(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        serve_credentials(POD_IDENTITY_RESPONSE),
    )];

    for (variables, token_variable) in [
        (web_identity, "AWS_WEB_IDENTITY_TOKEN_FILE"),
        (pod_identity, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ] {
        let mut fixture = Fixture::with_bucket().await;
        let token = fixture.dir.path().join("token");
        fixture
            .node
            .env_vars
            .retain(|(name, _)| !name.contains("ACCESS_KEY"));
        fixture.node.env_vars.extend(variables);
        fixture
            .node
            .env_vars
            .push((token_variable, token.display().to_string()));

        std::fs::write(&token, "good-token").unwrap();
        fixture.kv(0, "backup create s3://vault").await;

        std::fs::write(&token, "stale-token").unwrap();
        let error = stderr_text(&fixture.kv(1, "backup list s3://vault").await);
        assert!(
            error.contains("unknown token") && !error.contains("stale-token"),
            "{error}"
        );
    }
}
