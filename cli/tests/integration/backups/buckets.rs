//! Tests of backups to a bucket on an in-process S3 server.

use s3s::S3ErrorCode;

use super::s3_server::{self, PutFilter};
use super::{Fixture, stderr_text};

impl Fixture {
    /// Creates a fixture with an S3 server that has the bucket `vault`.
    pub(super) async fn with_bucket() -> Self {
        Self::with_put_filter(|_| None).await
    }

    /// Creates a fixture with the bucket `vault`, on an S3 server that rejects the puts selected by
    /// `filter`.
    async fn with_put_filter(filter: PutFilter) -> Self {
        let mut fixture = Self::new().await;
        let root = fixture.dir.path().join("s3");
        std::fs::create_dir_all(root.join("vault")).unwrap();
        fixture.node.env_vars = s3_server::serve(&root, filter).await;
        fixture
    }
}

#[tokio::test]
async fn backups_work_in_a_bucket_with_a_multi_page_listing() {
    let fixture = Fixture::with_bucket().await;
    let dest = fixture.dir.path().join("s3/vault/shop");
    let abandoned = dest.join("backups/20010101T000000Z/k");
    std::fs::create_dir_all(&abandoned).unwrap();
    std::fs::write(dest.join("meridian-backup"), "1\n").unwrap();
    // Create more objects than fit in one page of a listing.
    for number in 0..1_001 {
        std::fs::write(abandoned.join(format!("000-0-{number}")), "").unwrap();
    }
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create s3://vault/shop").await;
    fixture.kv(0, "put b 2").await;
    fixture.kv(0, "backup create s3://vault/shop").await;
    fixture.kv(0, "restore s3://vault/shop --as new").await;
    assert_eq!(fixture.restored("new"), ["a=1", "b=2"]);
    fixture.kv(0, "backup prune s3://vault/shop --keep 1").await;
    assert!(!abandoned.join("000-0-1000").exists());
    fixture.kv(0, "backup verify s3://vault/shop").await;
}

#[tokio::test]
async fn wrong_credentials_are_rejected_and_leave_the_backups_intact() {
    let mut fixture = Fixture::with_bucket().await;
    fixture.kv(0, "backup create s3://vault").await;
    let valid = fixture.node.env_vars.clone();
    "wrong".clone_into(&mut fixture.node.env_vars.last_mut().unwrap().1);
    let stderr = stderr_text(&fixture.kv(1, "backup create s3://vault").await);
    assert!(stderr.contains("SignatureDoesNotMatch"), "{stderr}");
    fixture.node.env_vars = valid;
    fixture.kv(0, "backup verify s3://vault").await;
    fixture.kv(1, "backup list s3://nobody").await;
    fixture.node.env_vars.clear();
    let stderr = stderr_text(&fixture.kv(2, "backup list s3://vault").await);
    assert!(stderr.contains("AWS_ACCESS_KEY_ID"), "{stderr}");
}

/// Backups must work on S3 servers that reject conditional puts (`If-None-Match`) with
/// `NotImplemented`, as Backblaze B2, Alibaba OSS and older versions of Ceph do.
#[tokio::test]
async fn backups_work_without_conditional_puts() {
    let fixture = Fixture::with_put_filter(|headers| {
        let is_conditional = headers.contains_key("if-none-match");
        is_conditional.then_some(S3ErrorCode::NotImplemented)
    });
    let fixture = fixture.await;
    for value in ["1", "2"] {
        fixture.kv(0, &format!("put a {value}")).await;
        fixture.kv(0, "backup create s3://vault/shop").await;
    }
    fixture.kv(0, "restore s3://vault/shop --as new").await;
    assert_eq!(fixture.restored("new"), ["a=2"]);
}

/// Backups must work in buckets with S3 Object Lock, which reject any put that has no checksum
/// header.
#[tokio::test]
async fn puts_include_a_checksum_if_the_bucket_requires_one() {
    let fixture = Fixture::with_put_filter(|headers| {
        let has_checksum = headers.contains_key("x-amz-checksum-sha256");
        let has_checksum = has_checksum && headers.contains_key("content-md5");
        (!has_checksum).then_some(S3ErrorCode::InvalidRequest)
    });
    let fixture = fixture.await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "backup create s3://vault/shop").await;
    fixture.kv(0, "backup verify s3://vault/shop").await;
}

#[tokio::test]
async fn bucket_prefix_is_empty_if_it_has_only_a_directory_placeholder() {
    let fixture = Fixture::with_bucket().await;
    let vault = fixture.dir.path().join("s3/vault");
    for (prefix, content, code) in [("new", "", 0), ("used", "dear", 1)] {
        std::fs::create_dir(vault.join(prefix)).unwrap();
        std::fs::write(vault.join(prefix).join("object"), content).unwrap();
        let line = format!("backup create s3://vault/{prefix}");
        fixture.kv(code, &line).await;
    }
}
