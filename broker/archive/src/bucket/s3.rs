//! A bucket on a server with S3's interface.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path;
use object_store::{
    Certificate, ClientOptions, GetOptions, HeaderValue, ObjectStore, ObjectStoreExt, RetryConfig, RetryError,
};
use quire_protocol::limits;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::{Bucket, BucketError, BucketErrorKind, BucketFuture, S3Credentials, S3Encryption, S3Options};

/// The longest wait for a response, or for the next part of one.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// An upload shows no progress, so it gets the additional time that it takes at this rate.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 128 * 1024;
/// S3 fails single requests routinely. Callers retry after longer failures, and report them meanwhile.
const RETRIES_MAX: usize = 2;
const RETRY_TIME_MAX: Duration = Duration::from_secs(2);
/// The most that a response's declared length allocates before its bytes arrive.
const RESERVED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The variables with which a platform gives a process its role.
const ROLE_VARIABLES: [(&str, AmazonS3ConfigKey); 7] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

/// A prefix of an S3 bucket. An upload's signature includes its SHA-256, which the server checks.
///
/// Requests run on the bucket's own threads, because hashing and encrypting an object would stall a thread that serves clients.
pub struct S3Bucket {
    store: AmazonS3,
    bucket: String,
    prefix: String,
    /// `None` only while the bucket is dropped.
    runtime: Option<Runtime>,
}

type Failure = Box<dyn Error + Send + Sync>;

impl S3Bucket {
    /// Creates the client, without a request.
    pub fn new(options: S3Options) -> Result<S3Bucket, String> {
        let (bucket, prefix) = (options.bucket.clone(), options.prefix.clone());
        let store = build_store(options).map_err(|error| describe(&error))?;
        let threads = std::thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 8));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("quire-s3")
            .enable_all()
            .build();
        let runtime = runtime.map_err(|error| format!("cannot start the S3 client's threads: {error}"))?;
        Ok(S3Bucket { store, bucket, prefix, runtime: Some(runtime) })
    }

    fn run<'a, T, F>(
        &'a self,
        verb: &'static str,
        name: &'a str,
        request: impl FnOnce(AmazonS3, Path) -> F,
    ) -> BucketFuture<'a, T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let request =
            Path::parse(format!("{}{name}", self.prefix)).map(|path| request(self.store.clone(), path));
        Box::pin(async move {
            // Dropping the set cancels the request.
            let mut task = JoinSet::new();
            task.spawn_on(
                async move { request?.await },
                self.runtime.as_ref().expect("the bucket is alive").handle(),
            );
            let done = task.join_next().await.expect("the set has a task");
            done.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
                let message = format!(
                    "cannot {verb} s3://{}/{}{name}: {}",
                    self.bucket,
                    self.prefix,
                    describe(&*error)
                );
                BucketError::new(classify(&*error), message)
            })
        })
    }
}

impl Bucket for S3Bucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BucketFuture<'a, ()> {
        let seconds = parts.iter().map(Bytes::len).sum::<usize>() / UPLOAD_BYTES_PER_SECOND_MIN;
        let limit = SILENCE_MAX + Duration::from_secs(seconds as u64);
        self.run("write", name, |store, path| async move {
            within(limit, store.put(&path, parts.into_iter().collect())).await.map(drop)
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        self.run("read", name, |store, path| async move {
            let options = GetOptions::new().with_range(range);
            let response = match within(SILENCE_MAX, store.get_opts(&path, options)).await {
                // The object ends before the range.
                Err(error) if matches!(refusal(&*error), Some((416, _))) => return Ok(Bytes::new()),
                response => response?,
            };
            let mut bytes = Vec::with_capacity(
                (response.range.end - response.range.start).min(RESERVED_BYTES_MAX) as usize,
            );
            let mut body = response.into_stream();
            while let Some(part) = within(SILENCE_MAX, body.try_next()).await? {
                bytes.extend_from_slice(&part);
            }
            Ok(bytes.into())
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        let root = self.prefix.clone();
        self.run("list", prefix, |store, path| async move {
            let (mut objects, mut names) = (store.list(Some(&path)), Vec::new());
            while let Some(object) = within(SILENCE_MAX, objects.try_next()).await? {
                names.extend(object.location.as_ref().strip_prefix(&root).map(str::to_owned));
            }
            names.sort_unstable();
            Ok(names)
        })
    }

    fn list_folders<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        self.run("list", prefix, |store, path| async move {
            let listed = within(SILENCE_MAX, store.list_with_delimiter(Some(&path))).await?;
            let mut names: Vec<_> =
                listed.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect();
            names.sort_unstable();
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        self.run("remove", name, |store, path| async move {
            match within(SILENCE_MAX, store.delete(&path)).await {
                Err(error) if classify(&*error) == BucketErrorKind::NotFound => Ok(()),
                removed => removed,
            }
        })
    }
}

impl fmt::Debug for S3Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S3Bucket({}/{})", self.bucket, self.prefix)
    }
}

impl Drop for S3Bucket {
    fn drop(&mut self) {
        // A plain drop would block, which panics in async code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn build_store(options: S3Options) -> object_store::Result<AmazonS3> {
    let mut client = ClientOptions::new()
        .with_user_agent(HeaderValue::from_static(concat!("quire/", env!("CARGO_PKG_VERSION"))))
        .with_allow_http(options.is_plaintext())
        .with_no_system_certificates(true)
        // The library counts the name lookup as part of connecting.
        .with_connect_timeout(limits::NAME_LOOKUP_TIME_MAX)
        .with_timeout_disabled();
    for authority in &options.authorities {
        client = client.with_root_certificate(Certificate::from_der(authority)?);
    }
    let mut builder = AmazonS3Builder::new()
        .with_client_options(client)
        .with_retry(RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIME_MAX,
            ..RetryConfig::default()
        })
        .with_disable_bulk_delete(true)
        .with_bucket_name(&options.bucket)
        .with_region(options.region);
    builder = match options.endpoint {
        Some(endpoint) if options.is_virtual_hosted => builder
            .with_endpoint(endpoint.trim_end_matches('/').replacen(
                "://",
                &format!("://{}.", options.bucket),
                1,
            ))
            .with_virtual_hosted_style_request(true),
        Some(endpoint) => builder.with_endpoint(endpoint),
        // AWS's certificates do not cover a bucket's host name if the bucket has a dot.
        None => builder.with_virtual_hosted_style_request(!options.bucket.contains('.')),
    };
    if options.sends_checksum {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    // The library names this option only by its text.
    let encryption_key = "aws_server_side_encryption".parse()?;
    builder = match options.encryption {
        None => builder,
        Some(S3Encryption::Aes256) => builder.with_config(encryption_key, "AES256"),
        Some(S3Encryption::Kms(None)) => builder.with_config(encryption_key, "aws:kms"),
        Some(S3Encryption::Kms(Some(key))) => builder.with_sse_kms_encryption(key),
    };
    match options.credentials {
        S3Credentials::Keys { id, secret, session_token } => {
            builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            builder = session_token.into_iter().fold(builder, AmazonS3Builder::with_token);
        }
        S3Credentials::Instance => {
            for (variable, key) in ROLE_VARIABLES {
                if let Some(value) = std::env::var(variable).ok().filter(|value| !value.is_empty()) {
                    builder = builder.with_config(key, value);
                }
            }
        }
    }
    builder.build()
}

async fn within<T>(
    limit: Duration,
    step: impl Future<Output = object_store::Result<T>>,
) -> Result<T, Failure> {
    let done = tokio::time::timeout(limit, step).await;
    Ok(done.map_err(|_| format!("the server did not answer within {} s", limit.as_secs()))??)
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Returns the HTTP status and the body, if the server answered.
fn refusal<'a>(error: &'a (dyn Error + 'static)) -> Option<(u16, &'a str)> {
    let error = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>())?;
    Some((error.status()?.as_u16(), error.body().unwrap_or_default()))
}

fn element<'a>(body: &'a str, name: &str) -> Option<&'a str> {
    Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

fn classify(error: &(dyn Error + 'static)) -> BucketErrorKind {
    match refusal(error).map(|(status, body)| (status, element(body, "Code"))) {
        // A missing bucket and a proxy without a route also give 404, and neither means that an object is lost.
        Some((404, Some("NoSuchKey"))) => BucketErrorKind::NotFound,
        Some((401 | 403, _) | (400, Some("ExpiredToken" | "InvalidToken"))) => BucketErrorKind::Denied,
        _ => BucketErrorKind::Unavailable,
    }
}

/// Returns the cause in one short line. The rest of a response is left out, because it can repeat the request's session token.
fn describe(error: &(dyn Error + 'static)) -> String {
    let text = match refusal(error) {
        Some((status, body)) => {
            let details = ["Code", "Message"].into_iter().filter_map(|name| element(body, name));
            details.fold(format!("the server answered {status}"), |text, detail| format!("{text}: {detail}"))
        }
        None => causes(error).last().unwrap_or(error).to_string(),
    };
    text.chars().filter(|character| !character.is_control()).take(300).collect()
}
