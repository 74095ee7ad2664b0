//! The section `[archive]`: the bucket, and the credentials for it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use quire_archive::BucketUrl;
use quire_archive::{
    Bucket, DirectoryBucket, InvalidBucketUrl, OverlayBucket, S3Credentials, S3Encryption, S3Options,
};
use quire_base::home::from_home;
use quire_base::http::Url;
use quire_base::tls::{read_certificates, system_roots};
use quire_base::whole_file;
use quire_storage::disk::OsDisk;
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::external::parse_file_option;
use super::load::{self, ConfigError};
use super::raw::{MEMORY_BYTES_MAX, check_range, invalid_value};

pub(super) const CACHE_BYTES_DEFAULT: usize = 256 * 1024 * 1024;
pub(super) const CACHE_BYTES_MIN: usize = 16 * 1024 * 1024;

const DAY_MS: u64 = 24 * 3_600_000;
/// The least value of `archive.interval.ms`.
const INTERVAL_MS_MIN: u64 = 100;

const ENDPOINT_FORM: &str = "https://HOST[:PORT] or http://HOST[:PORT], without a login";

/// The checked options of the archive. [`Config::parse`](super::Config::parse) builds one for S3.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// The archive's location; `None` if the broker has no archive.
    pub url: Option<BucketUrl>,
    /// The memory for downloaded blocks.
    pub cache_bytes: u64,
    /// How long earlier restore points are kept.
    pub restore_window: Duration,
    /// The floor under every topic's `archive.interval.ms`.
    pub interval_min: Duration,
    /// The directory that takes all writes, so that the bucket is only read.
    pub rehearsal_dir: Option<PathBuf>,
    endpoint: Option<String>,
    region: Option<String>,
    access_key_id: Option<String>,
    secret_access_key_file: Option<PathBuf>,
    uses_instance_role: bool,
    ca_file: Option<PathBuf>,
    is_virtual_hosted: bool,
    sends_checksum: bool,
    encryption: Option<S3Encryption>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Archive {
    url: String,
    endpoint: String,
    region: String,
    credentials: String,
    access_key_id: String,
    secret_access_key_file: String,
    ca_file: String,
    virtual_hosted: bool,
    checksum_header: bool,
    encryption: String,
    kms_key_id: String,
    cache_bytes: usize,
    restore_window_ms: u64,
    min_interval_ms: u64,
    rehearsal_dir: String,
}

/// Looks up an environment variable that is not empty.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Default for Archive {
    fn default() -> Archive {
        Archive {
            url: String::new(),
            endpoint: String::new(),
            region: String::new(),
            credentials: String::new(),
            access_key_id: String::new(),
            secret_access_key_file: String::new(),
            ca_file: String::new(),
            virtual_hosted: false,
            checksum_header: true,
            encryption: String::new(),
            kms_key_id: String::new(),
            cache_bytes: 0,
            restore_window_ms: DAY_MS,
            min_interval_ms: INTERVAL_MS_MIN,
            rehearsal_dir: String::new(),
        }
    }
}

impl ArchiveConfig {
    /// Reads the section from a broker's file and the environment. The values of other sections are not checked.
    pub fn load(file: Option<&Path>) -> Result<ArchiveConfig, ConfigError> {
        load::read_for_section(file, "QUIRE_ARCHIVE_")?.archive.check(CACHE_BYTES_DEFAULT)
    }

    /// Reads the credentials and creates the bucket's client, without a request. AWS's variables stand in for empty options.
    pub fn open(&self) -> Result<Option<Arc<dyn Bucket>>, String> {
        let directory = |root: &PathBuf| Arc::new(DirectoryBucket::new(Arc::new(OsDisk), root.clone()));
        let bucket: Arc<dyn Bucket> = match &self.url {
            None => return Ok(None),
            Some(BucketUrl::Directory(root)) => directory(root),
            Some(BucketUrl::S3 { bucket, prefix }) => {
                self.s3_options(bucket, prefix, &|name| non_empty(&std::env::var(name).ok()?))?.open()?
            }
        };
        Ok(Some(match &self.rehearsal_dir {
            Some(dir) => Arc::new(OverlayBucket::new(directory(dir), bucket)),
            None => bucket,
        }))
    }

    fn s3_options(
        &self,
        bucket: &str,
        prefix: &str,
        environment: Environment<'_>,
    ) -> Result<S3Options, String> {
        let first = |option: &Option<String>, variables: [&str; 2]| {
            option.clone().or_else(|| variables.into_iter().find_map(environment))
        };
        let endpoint = first(&self.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        if !endpoint.as_deref().is_none_or(is_endpoint) {
            return Err(format!("AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL: expected {ENDPOINT_FORM}"));
        }
        let region = first(&self.region, ["AWS_REGION", "AWS_DEFAULT_REGION"])
            .unwrap_or_else(|| "us-east-1".to_owned());
        if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Err(format!(
                "archive.region or AWS_REGION is {region:?}: expected a name such as eu-west-1"
            ));
        }
        let credentials = self.credentials(environment)?;
        let authorities = self.authorities()?;
        let options = S3Options {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            endpoint,
            region,
            credentials,
            authorities,
            is_virtual_hosted: self.is_virtual_hosted,
            sends_checksum: self.sends_checksum,
            encryption: self.encryption.clone(),
        };
        if options.authorities.is_empty() && !options.is_plaintext() {
            return Err("this system has no certificate authorities: set archive.ca_file".to_owned());
        }
        Ok(options)
    }

    fn credentials(&self, environment: Environment<'_>) -> Result<S3Credentials, String> {
        if self.uses_instance_role {
            return Ok(S3Credentials::Instance);
        }
        let id = self.access_key_id.clone().or_else(|| environment("AWS_ACCESS_KEY_ID")).ok_or(
            "the archive has no credentials: set archive.access_key_id and archive.secret_access_key_file, \
             or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or archive.credentials = \"instance\"",
        )?;
        let (secret, session_token) = match &self.secret_access_key_file {
            Some(file) => {
                // The message omits the path, because a secret key that was put there by mistake looks like one.
                let secret = whole_file::read_secret(file).map_err(|error| {
                    format!("cannot use the file in archive.secret_access_key_file: {error}")
                })?;
                (secret.trim().to_owned(), None)
            }
            None => {
                let missing = "the archive has no secret key: set archive.secret_access_key_file or AWS_SECRET_ACCESS_KEY";
                (environment("AWS_SECRET_ACCESS_KEY").ok_or(missing)?, environment("AWS_SESSION_TOKEN"))
            }
        };
        if !session_token.iter().chain([&id]).all(|text| text.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(
                "the archive's access key id and session token must be ASCII without spaces".to_owned()
            );
        }
        Ok(S3Credentials::Keys { id, secret, session_token })
    }

    fn authorities(&self) -> Result<Vec<Vec<u8>>, String> {
        let usable =
            |der: CertificateDer<'_>| RootCertStore::empty().add(der.clone()).is_ok().then(|| der.to_vec());
        let mut found = Vec::new();
        if let Some(file) = &self.ca_file {
            let certificates = read_certificates(file)
                .map_err(|error| format!("cannot use archive.ca_file {}: {error}", file.display()))?;
            found.extend(certificates.into_iter().filter_map(usable));
            if found.is_empty() {
                return Err(format!("archive.ca_file {} holds no usable certificate", file.display()));
            }
        }
        // The service that issues a role's keys has a public certificate.
        if self.ca_file.is_none() || self.uses_instance_role {
            found.extend(system_roots().into_iter().filter_map(usable));
        }
        Ok(found)
    }
}

impl Archive {
    pub(super) fn check(self, cache_bytes_default: usize) -> Result<ArchiveConfig, ConfigError> {
        let url = non_empty(&self.url).map(|url| from_home(url.into()).to_string_lossy().parse());
        let url = url
            .transpose()
            .map_err(|InvalidBucketUrl(expected)| invalid_url("archive.url", &self.url, expected))?;
        let endpoint = non_empty(&self.endpoint);
        if !endpoint.as_deref().is_none_or(is_endpoint) {
            return Err(invalid_url("archive.endpoint", &self.endpoint, ENDPOINT_FORM));
        }
        if endpoint.is_some() && matches!(url, Some(BucketUrl::Directory(_))) {
            return Err(invalid_url(
                "archive.url",
                &self.url,
                "s3://BUCKET/PREFIX, because archive.endpoint is set",
            ));
        }
        let access_key_id = non_empty(&self.access_key_id);
        let secret_access_key_file =
            parse_file_option("archive.secret_access_key_file", &self.secret_access_key_file)?;
        let uses_instance_role = match self.credentials.trim() {
            "" => false,
            "instance" if access_key_id.is_none() && secret_access_key_file.is_none() => true,
            "instance" => {
                return Err(invalid_value(
                    "archive.credentials",
                    "instance",
                    "\"\", because an access key is set",
                ));
            }
            _ => {
                return Err(invalid_value(
                    "archive.credentials",
                    "...",
                    "\"instance\", or \"\" for an access key",
                ));
            }
        };
        let cache_bytes = match self.cache_bytes {
            0 => cache_bytes_default,
            bytes => check_range("archive.cache_bytes", bytes, CACHE_BYTES_MIN, MEMORY_BYTES_MAX)?,
        };
        let encryption = match (self.encryption.trim(), non_empty(&self.kms_key_id)) {
            ("", None) => None,
            ("AES256", None) => Some(S3Encryption::Aes256),
            ("aws:kms", key) => Some(S3Encryption::Kms(key)),
            (other, None) => {
                return Err(invalid_value("archive.encryption", other, "\"AES256\", \"aws:kms\" or \"\""));
            }
            (other, Some(_)) => {
                return Err(invalid_value(
                    "archive.encryption",
                    other,
                    "\"aws:kms\", because archive.kms_key_id is set",
                ));
            }
        };
        let rehearsal_dir = non_empty(&self.rehearsal_dir).map(|dir| from_home(dir.into()));
        let rehearsal_dir = rehearsal_dir.map(|dir| std::path::absolute(&dir).unwrap_or(dir));
        if let (Some(BucketUrl::Directory(root)), Some(dir)) = (&url, &rehearsal_dir)
            && dir.starts_with(root)
        {
            return Err(invalid_value(
                "archive.rehearsal_dir",
                &self.rehearsal_dir,
                "a directory outside archive.url",
            ));
        }
        let window_ms = check_range("archive.restore_window_ms", self.restore_window_ms, 0, 365 * DAY_MS)?;
        let interval_ms =
            check_range("archive.min_interval_ms", self.min_interval_ms, INTERVAL_MS_MIN, DAY_MS)?;
        Ok(ArchiveConfig {
            url,
            restore_window: Duration::from_millis(window_ms),
            interval_min: Duration::from_millis(interval_ms),
            rehearsal_dir,
            is_virtual_hosted: self.virtual_hosted,
            sends_checksum: self.checksum_header,
            encryption,
            cache_bytes: cache_bytes as u64,
            endpoint,
            region: non_empty(&self.region),
            access_key_id,
            secret_access_key_file,
            uses_instance_role,
            ca_file: parse_file_option("archive.ca_file", &self.ca_file)?,
        })
    }
}

/// Trims the text, because a variable that is filled from a file often ends with a newline.
fn non_empty(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn is_endpoint(text: &str) -> bool {
    Url::parse(text).is_some() && text.is_ascii() && !text.contains(['?', '#'])
}

/// Hides a URL that may contain a login.
fn invalid_url(option: &str, url: &str, expected: &str) -> ConfigError {
    invalid_value(option, if url.contains(['@', '?']) { "..." } else { url }, expected)
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    fn parse(section: &str) -> Result<ArchiveConfig, String> {
        let config = Config::parse(&format!("[archive]\n{section}"), "quire.toml", []);
        config.map(|config| config.archive).map_err(|error| error.to_string())
    }

    /// Returns the endpoint, the region and the keys. It creates no client.
    fn resolve(section: &str, variables: &[(&str, &str)]) -> Result<String, String> {
        let lookup = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string())
        };
        let options = parse(section)?.s3_options("logs", "", &lookup)?;
        let S3Credentials::Keys { id, secret, session_token } = options.credentials else {
            panic!("no role was asked for")
        };
        Ok(format!(
            "{} {} {id} {secret} {session_token:?}",
            options.endpoint.unwrap_or_default(),
            options.region
        ))
    }

    #[test]
    fn spellings_of_one_url_are_equal() {
        let url = |text: &str| parse(&format!("url = {text:?}")).unwrap().url;
        assert_eq!(
            url(" S3://logs//a/b/\n"),
            Some(BucketUrl::S3 { bucket: "logs".into(), prefix: "a/b/".into() })
        );
        assert_eq!(url("s3://logs/").unwrap().to_string(), "s3://logs");
        assert_eq!(url("file:///srv/a b/"), Some(BucketUrl::Directory("/srv/a b".into())));
        assert_eq!(url("./a:b"), Some(BucketUrl::Directory(std::env::current_dir().unwrap().join("a:b"))));
        assert_eq!(url(""), None);
    }

    #[test]
    fn a_mistake_is_named_without_its_secret() {
        for (section, expected) in [
            ("url = 's3:/logs'", "expected s3://BUCKET/PREFIX"),
            ("url = 'gs://logs'", "expected s3://BUCKET/PREFIX"),
            ("url = 'https://s3.example.com/logs'", "archive.endpoint"),
            ("url = 's3://id:hunter2@logs'", "without a login"),
            ("url = 's3://logs/../a'", "a prefix"),
            ("url = 'logs/a'\nendpoint = 'http://s3.example.com'", "because archive.endpoint is set"),
            ("endpoint = 's3.example.com:9000'", "https://HOST"),
            ("endpoint = 'https://id:hunter2@s3.example.com'", "without a login"),
            ("secret_access_key = 'hunter2'", "archive.secret_access_key_file"),
            ("access_key_id = 'id'\nsecret_access_key_file = 'hunter2'", "cannot use the file"),
            ("credentials = 'hunter2'", "for an access key"),
            ("access_key_id = 'id'", "no secret key"),
            ("", "no credentials"),
            ("region = 'EU (Ireland)'", "such as eu-west-1"),
            ("encryption = 'kms'", "\"AES256\", \"aws:kms\""),
            ("kms_key_id = 'key'", "because archive.kms_key_id is set"),
            ("url = '/srv/a'\nrehearsal_dir = '/srv/a/b'", "outside archive.url"),
            ("cache_bytes = 256", "archive.cache_bytes"),
        ] {
            let error = resolve(section, &[]).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{section}: {error}");
        }
    }

    #[test]
    fn options_override_the_variables_of_aws() {
        let variables = [
            ("AWS_ENDPOINT_URL", "http://a.example.com"),
            ("AWS_DEFAULT_REGION", "north"),
            ("AWS_ACCESS_KEY_ID", "ann"),
            ("AWS_SECRET_ACCESS_KEY", "one"),
            ("AWS_SESSION_TOKEN", "t"),
        ];
        assert_eq!(resolve("", &variables).unwrap(), "http://a.example.com north ann one Some(\"t\")");
        let file = tempfile::NamedTempFile::new().unwrap();
        let keys = format!("access_key_id = 'bob'\nsecret_access_key_file = {:?}", file.path());
        let section = format!("endpoint = 'http://b.example.com'\nregion = 'south'\n{keys}");
        for (variant, secret) in quire_test_support::saved_variants("two") {
            std::fs::write(&file, secret).unwrap();
            assert_eq!(
                resolve(&section, &variables).unwrap(),
                "http://b.example.com south bob two None",
                "{variant}"
            );
        }
    }
}
