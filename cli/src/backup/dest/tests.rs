//! Tests of the handling of S3 services that fail or misbehave.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

const BUSY: &str = "HTTP/1.1 503 Busy\r\ncontent-length: 71\r\nconnection: close\r\n\r\n\
    <Error><Code>SlowDown</Code><Message>Reduce your rate</Message></Error>";
const ACCESS_DENIED: &str = "HTTP/1.1 403 No\r\ncontent-length: 40\r\nconnection: close\r\n\r\n\
    <Error><Code>AccessDenied</Code></Error>";
const NO_SUCH_BUCKET: &str = "HTTP/1.1 404 No\r\ncontent-length: 40\r\nconnection: close\r\n\r\n\
    <Error><Code>NoSuchBucket</Code></Error>";
const FORMAT_MARKER: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\
    last-modified: Tue, 22 Dec 2026 01:30:00 GMT\r\netag: \"1\"\r\n\r\n1\n";

/// Starts a mock bucket that sends `responses` in order and then repeats the last one. An empty
/// response closes the connection.
///
/// Returns the destination and a counter of the requests received.
async fn mock_bucket(responses: &'static [&str]) -> (BackupDestination, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut request = [0; 4096];
            assert!(socket.read(&mut request).await.unwrap() > 0);
            let number = counter.fetch_add(1, Ordering::Relaxed);
            let response = responses.get(number).or(responses.last()).unwrap();
            socket.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let environment = move |name: &str| match name {
        "AWS_ENDPOINT_URL" => Some(url.clone()),
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some(name.to_ascii_lowercase()),
        _ => None,
    };
    let retry = RetryPolicy {
        retries: 1,
        timeout: Duration::from_secs(10),
    };
    let dest = BackupDestination::from_bucket("s3://b/shop", "b", "shop", environment, retry);
    (dest.unwrap(), requests)
}

async fn marker_error(responses: &'static [&str]) -> String {
    let (dest, _) = mock_bucket(responses).await;
    format!("{:?}", dest.has_format_marker().await.unwrap_err())
}

#[tokio::test]
async fn busy_bucket_is_retried_and_reported_if_it_stays_busy() {
    let (dest, requests) = mock_bucket(&[BUSY, FORMAT_MARKER]).await;
    assert!(dest.has_format_marker().await.unwrap());
    assert_eq!(requests.load(Ordering::Relaxed), 2);
    let message = marker_error(&[BUSY]).await;
    assert!(
        message.contains("s3://b/shop: SlowDown: Reduce your rate"),
        "{message}"
    );
}

#[tokio::test]
async fn broken_connection_is_reported_as_a_connection_error() {
    let message = marker_error(&[""]).await;
    assert!(message.contains("s3://b/shop: connection"), "{message}");
}

#[tokio::test]
async fn access_denied_is_not_retried() {
    let (dest, requests) = mock_bucket(&[ACCESS_DENIED]).await;
    let message = format!("{:?}", dest.put("a", Bytes::new()).await.unwrap_err());
    assert!(
        message.contains("AccessDenied") && message.contains("must be allowed"),
        "{message}"
    );
    assert_eq!(requests.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn missing_bucket_is_not_reported_as_having_no_backups() {
    let message = marker_error(&[NO_SUCH_BUCKET]).await;
    assert!(message.contains("the bucket does not exist"), "{message}");
}

#[test]
fn object_is_listed_under_its_original_path_for_any_keyspace_name() {
    for keyspace in ["shop", "Shop", "SHOP", "a-B_c", "-", "_9"] {
        let path = paths::layer(BackupId::from_ms(1_000), keyspace, 0, 0) + "0";
        assert_eq!(Path::from(path.as_str()).to_string(), path);
    }
}
