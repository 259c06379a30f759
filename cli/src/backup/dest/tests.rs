//! Tests of the handling of S3 services that fail or misbehave.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

const BUSY: &str = "HTTP/1.1 503 Busy\r\ncontent-length: 71\r\nconnection: close\r\n\r\n\
    <Error><Code>SlowDown</Code><Message>Reduce your rate</Message></Error>";
const REFUSED: &str = "HTTP/1.1 403 No\r\ncontent-length: 40\r\nconnection: close\r\n\r\n\
    <Error><Code>AccessDenied</Code></Error>";
const NO_BUCKET: &str = "HTTP/1.1 404 No\r\ncontent-length: 40\r\nconnection: close\r\n\r\n\
    <Error><Code>NoSuchBucket</Code></Error>";
const MARK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\
    last-modified: Tue, 22 Dec 2026 01:30:00 GMT\r\netag: \"1\"\r\n\r\n1\n";

/// Starts a mock bucket that sends `responses` in order and then repeats the last one. An empty
/// response closes the connection.
///
/// Returns the destination and a counter of the requests received.
async fn answering(answers: &'static [&str]) -> (Dest, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let asked = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&asked);
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut request = [0; 4096];
            assert!(socket.read(&mut request).await.unwrap() > 0);
            let number = counted.fetch_add(1, Ordering::Relaxed);
            let answer = answers.get(number).or(answers.last()).unwrap();
            socket.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    let environment = move |name: &str| match name {
        "AWS_ENDPOINT_URL" => Some(url.clone()),
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some(name.to_ascii_lowercase()),
        _ => None,
    };
    let patience = Patience {
        retries: 1,
        time: Duration::from_secs(10),
    };
    let dest = Dest::of_bucket("s3://b/shop", "b", "shop", environment, patience);
    (dest.unwrap(), asked)
}

async fn said(answers: &'static [&str]) -> String {
    let (dest, _) = answering(answers).await;
    format!("{:?}", dest.is_marked().await.unwrap_err())
}

#[tokio::test]
async fn a_bucket_that_is_busy_is_asked_again_and_named_if_it_stays_so() {
    let (dest, asked) = answering(&[BUSY, MARK]).await;
    assert!(dest.is_marked().await.unwrap());
    assert_eq!(asked.load(Ordering::Relaxed), 2);
    let said = said(&[BUSY]).await;
    assert!(
        said.contains("s3://b/shop: SlowDown: Reduce your rate"),
        "{said}"
    );
}

#[tokio::test]
async fn a_connection_that_breaks_is_told_as_one() {
    let said = said(&[""]).await;
    assert!(said.contains("s3://b/shop: connection"), "{said}");
}

#[tokio::test]
async fn credentials_that_are_refused_are_not_tried_again() {
    let (dest, asked) = answering(&[REFUSED]).await;
    let said = format!("{:?}", dest.put("a", Bytes::new()).await.unwrap_err());
    assert!(
        said.contains("AccessDenied") && said.contains("must be allowed"),
        "{said}"
    );
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_bucket_that_does_not_exist_is_not_told_as_one_without_backups() {
    let said = said(&[NO_BUCKET]).await;
    assert!(said.contains("the bucket does not exist"), "{said}");
}

#[test]
fn an_object_is_listed_under_the_path_that_it_was_put_at_whatever_its_keyspace_is_called() {
    for keyspace in ["shop", "Shop", "SHOP", "a-B_c", "-", "_9"] {
        let path = paths::layer(Id::at(1_000), keyspace, 0, 0) + "0";
        assert_eq!(Path::from(path.as_str()).to_string(), path);
    }
}
