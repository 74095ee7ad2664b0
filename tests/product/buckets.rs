//! Every kind of bucket passes one suite, and tells an outage from a lost object.

use std::sync::Arc;

use anyhow::Result;
use quire_archive::BucketErrorKind::{Denied, NotFound, Unavailable};
use quire_archive::{Bucket, DirectoryBucket, MemoryBucket, S3Credentials, S3Options};
use quire_storage::disk::{CrashOptions, Fault, OsDisk, SimDisk};
use quire_test_support::s3::S3Server;

/// Leaves the objects `c/enabled` and `c/t/10/b`.
async fn suite(bucket: &dyn Bucket) -> Result<()> {
    assert_eq!(bucket.list("").await?, [""; 0]);
    bucket.put("c/enabled", Vec::new()).await?;
    bucket.put("c/t/1/a", vec!["first".into()]).await?;
    bucket.put("c/t/1/a", vec!["012".into(), "".into(), "3456".into()]).await?;
    // One system call takes fewer parts.
    bucket.put("c/t/10/b", vec!["b".into(); 2000]).await?;
    assert_eq!(bucket.get("c/t/10/b", None).await?, "b".repeat(2000));
    for (range, expected) in [(None, "0123456"), (Some(2..4), "23"), (Some(5..99), "56"), (Some(7..9), "")] {
        assert_eq!(bucket.get("c/t/1/a", range.clone()).await?, expected);
        assert_eq!(bucket.get("c/enabled", range).await?, "");
    }
    assert_eq!(bucket.list("").await?, ["c/enabled", "c/t/1/a", "c/t/10/b"]);
    assert_eq!(bucket.list("c/t/1/").await?, ["c/t/1/a"]);
    assert_eq!(bucket.list("d/").await?, [""; 0]);
    assert_eq!(
        (bucket.list_folders("").await?, bucket.list_folders("c/").await?),
        (vec!["c".into()], vec!["t".into()])
    );
    for _ in 0..2 {
        bucket.delete("c/t/1/a").await?;
        assert_eq!(bucket.get("c/t/1/a", Some(0..1)).await.map_err(|error| error.kind), Err(NotFound));
    }
    assert_eq!(bucket.list_folders("c/t/").await?, ["10"]);
    Ok(())
}

#[tokio::test]
async fn memory_is_a_bucket() -> Result<()> {
    suite(&MemoryBucket::new()).await
}

#[tokio::test]
async fn a_directory_is_a_bucket_while_it_is_mounted() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let root = dir.path().join("share");
    let bucket = DirectoryBucket::new(Arc::new(OsDisk), root.clone());
    suite(&bucket).await?;
    std::fs::rename(&root, dir.path().join("away"))?;
    std::fs::create_dir(&root)?;
    for name in ["c/t/10/b", "../away/c/enabled"] {
        assert_eq!(bucket.get(name, None).await.unwrap_err().kind, Unavailable);
        assert_eq!(bucket.put(name, Vec::new()).await.unwrap_err().kind, Unavailable);
        assert_eq!(bucket.delete(name).await.unwrap_err().kind, Unavailable);
    }
    Ok(())
}

#[tokio::test]
async fn a_directory_keeps_whole_objects_through_a_power_loss() -> Result<()> {
    for seed in 0..10 {
        let disk = Arc::new(SimDisk::new(seed));
        let bucket = DirectoryBucket::new(disk.clone(), "/new/archive".into());
        suite(&bucket).await?;
        disk.crash(&CrashOptions::default());
        disk.inject(Fault::WriteFails { nth: 1 });
        assert!(bucket.put("c/t/10/b", vec!["torn".into()]).await.is_err());
        assert_eq!(bucket.list("").await?, ["c/enabled", "c/t/10/b"], "seed {seed}");
        assert_eq!(bucket.get("c/t/10/b", None).await?, "b".repeat(2000));
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn s3_is_a_bucket_and_names_the_cause_of_a_refusal() -> Result<()> {
    let server = S3Server::start()?;
    for prefix in ["", "a b+ü%20/x/"] {
        suite(&*S3Options { prefix: prefix.into(), ..server.options() }.open().unwrap()).await?;
    }
    let credentials =
        S3Credentials::Keys { id: "nobody".into(), secret: "wrong".into(), session_token: None };
    for (options, kind, cause) in [
        (S3Options { bucket: "absent".into(), ..server.options() }, Unavailable, "404: NoSuchBucket"),
        (S3Options { credentials, ..server.options() }, Denied, "403: InvalidAccessKeyId"),
    ] {
        let bucket = options.open().unwrap();
        let (read, written) = (bucket.get("a", None).await.map(drop), bucket.put("a", Vec::new()).await);
        for result in [read, written, bucket.list("").await.map(drop), bucket.delete("a").await] {
            let error = result.unwrap_err();
            assert!(error.kind == kind && error.message.contains(cause), "{error:?}");
        }
    }
    let bucket = server.bucket();
    drop(server);
    let error = bucket.get("a", None).await.unwrap_err();
    assert!(error.kind == Unavailable && error.message.contains("Connection refused"), "{error:?}");
    Ok(())
}
