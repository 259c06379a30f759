//! Tests of backups to a bucket on an in-process S3 server.

use s3s::S3ErrorCode;

use super::server::{self, Refuses};
use super::{Bench, told};

impl Bench {
    /// Creates a fixture with an S3 server that has the bucket `vault`.
    async fn with_bucket() -> Self {
        Self::with_bucket_that(|_| None).await
    }

    /// Creates a fixture with the bucket `vault`, on an S3 server that rejects the puts selected by
    /// `filter`.
    async fn with_bucket_that(refuses: Refuses) -> Self {
        let mut bench = Self::new().await;
        let root = bench.folder.path().join("s3");
        std::fs::create_dir_all(root.join("vault")).unwrap();
        bench.node.variables = server::serve(&root, refuses).await;
        bench
    }
}

#[tokio::test]
async fn a_bucket_holds_backups_however_many_objects_it_has() {
    let bench = Bench::with_bucket().await;
    let place = bench.folder.path().join("s3/vault/shop");
    let given_up = place.join("backups/20010101T000000Z/k");
    std::fs::create_dir_all(&given_up).unwrap();
    std::fs::write(place.join("meridian-backup"), "1\n").unwrap();
    // Create more objects than fit in one page of a listing.
    for number in 0..1_001 {
        std::fs::write(given_up.join(format!("000-0-{number}")), "").unwrap();
    }
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create s3://vault/shop").await;
    bench.kv(0, "put b 2").await;
    bench.kv(0, "backup create s3://vault/shop").await;
    bench.kv(0, "restore s3://vault/shop --as new").await;
    assert_eq!(bench.restored("new"), ["a=1", "b=2"]);
    bench.kv(0, "backup prune s3://vault/shop --keep 1").await;
    assert!(!given_up.join("000-0-1000").exists());
    bench.kv(0, "backup verify s3://vault/shop").await;
}

#[tokio::test]
async fn wrong_credentials_are_refused_and_harm_nothing() {
    let mut bench = Bench::with_bucket().await;
    bench.kv(0, "backup create s3://vault").await;
    let good = bench.node.variables.clone();
    "wrong".clone_into(&mut bench.node.variables.last_mut().unwrap().1);
    let refused = told(&bench.kv(1, "backup create s3://vault").await);
    assert!(refused.contains("SignatureDoesNotMatch"), "{refused}");
    bench.node.variables = good;
    bench.kv(0, "backup verify s3://vault").await;
    bench.kv(1, "backup list s3://nobody").await;
    bench.node.variables.clear();
    let refused = told(&bench.kv(2, "backup list s3://vault").await);
    assert!(refused.contains("AWS_ACCESS_KEY_ID"), "{refused}");
}

/// Backblaze B2, Alibaba OSS and older versions of Ceph reject conditional puts in this way.
#[tokio::test]
async fn a_service_that_knows_no_conditions_takes_backups() {
    let bench = Bench::with_bucket_that(|headers| {
        let is_conditional = headers.contains_key("if-none-match");
        is_conditional.then_some(S3ErrorCode::NotImplemented)
    });
    let bench = bench.await;
    for value in ["1", "2"] {
        bench.kv(0, &format!("put a {value}")).await;
        bench.kv(0, "backup create s3://vault/shop").await;
    }
    bench.kv(0, "restore s3://vault/shop --as new").await;
    assert_eq!(bench.restored("new"), ["a=2"]);
}

/// Buckets with Object Lock require a checksum in this way.
#[tokio::test]
async fn a_bucket_that_wants_a_checksum_with_each_put_gets_it() {
    let bench = Bench::with_bucket_that(|headers| {
        let is_summed = headers.contains_key("x-amz-checksum-sha256");
        let is_summed = is_summed && headers.contains_key("content-md5");
        (!is_summed).then_some(S3ErrorCode::InvalidRequest)
    });
    let bench = bench.await;
    bench.kv(0, "put a 1").await;
    bench.kv(0, "backup create s3://vault/shop").await;
    bench.kv(0, "backup verify s3://vault/shop").await;
}

#[tokio::test]
async fn a_folder_that_a_console_has_made_in_a_bucket_is_empty_and_one_with_a_file_is_not() {
    let bench = Bench::with_bucket().await;
    let vault = bench.folder.path().join("s3/vault");
    for (folder, content, code) in [("new", "", 0), ("used", "dear", 1)] {
        std::fs::create_dir(vault.join(folder)).unwrap();
        std::fs::write(vault.join(folder).join("object"), content).unwrap();
        let line = format!("backup create s3://vault/{folder}");
        bench.kv(code, &line).await;
    }
}
