//! A profile: a cluster's address, its certificate authority, and the client's certificate and key.
//!
//! ```toml
//! address = "quire://127.0.0.1:9440"    # any brokers of the cluster: "quire://a:9440,b:9440"
//! transport = "tcp"       # optional: "tcp", "quic", or the default "auto"
//! authority = """…"""     # PEM; only certificates that it signed are accepted
//! certificate = """…"""   # PEM; what the client presents
//! key = """…"""           # PEM; a secret, so that the file has mode 0600
//! ```
//! Profiles live in the user's configuration folder as `quire/profiles/NAME.toml`; `quire/default-profile` holds the
//! name of the one that is used unless another is asked for.

mod fields;
mod renewed;
mod replaced;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_protocol::pem::{self, PemError};
use quire_protocol::rpc::control::LoginRequest;
use quire_protocol::{CollectBTree, text};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::config::{Address, Transport};
use crate::error::{Error, ProfileError};

/// The environment variable that names the profile to use.
pub const PROFILE_VARIABLE: &str = "QUIRE_PROFILE";
const PROFILES_FOLDER: &str = "profiles";
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A cluster's address, its certificate authority, and the client's certificate and key.
///
/// If it was loaded from a file, a client reads that file again for each new connection. Fields that the program has set stay.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    address: String,
    /// The name to expect in the broker's certificate where it is not the address's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    server_name: Option<String>,
    /// The only transport to use.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "deserialize_transport")]
    transport: Option<Transport>,
    #[serde(default)]
    authority: String,
    #[serde(default)]
    certificate: String,
    #[serde(default)]
    key: String,
    /// A user and its password, which replace the certificate.
    #[serde(skip)]
    login: Option<Box<LoginRequest>>,
    #[serde(skip)]
    origin: Origin,
}

/// The file and lines that a profile was read from. Ignored in comparisons.
#[derive(Clone, Default)]
struct Origin {
    file: Option<PathBuf>,
    lines: BTreeMap<&'static str, usize>,
    on_renewal: Option<renewed::RenewalCallback>,
    snapshot: Option<Arc<replaced::FileSnapshot>>,
    overrides: replaced::Overrides,
}

impl PartialEq for Origin {
    fn eq(&self, _: &Origin) -> bool {
        true
    }
}

impl Eq for Origin {}

/// The client's certificate chain and key.
pub(crate) struct Identity {
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

impl Profile {
    /// Returns a profile for the broker at `quire://HOST:PORT`, or for the cluster of which these are brokers
    /// (`quire://HOST:PORT,HOST:PORT`), still without certificates.
    pub fn new(address: impl Into<String>) -> Profile {
        Profile {
            address: address.into(),
            server_name: None,
            transport: None,
            authority: String::new(),
            certificate: String::new(),
            key: String::new(),
            login: None,
            origin: Origin::default(),
        }
    }

    /// Trusts only certificates that this authority (PEM) signed.
    #[must_use]
    pub fn authority_pem(mut self, authority: impl Into<String>) -> Profile {
        self.authority = authority.into();
        self.origin.overrides.authority = true;
        self.origin.lines.remove("authority");
        self
    }

    /// Presents this certificate with its key (both PEM).
    #[must_use]
    pub fn identity_pem(mut self, certificate: impl Into<String>, key: impl Into<String>) -> Profile {
        self.certificate = certificate.into();
        self.key = key.into();
        self.login = None;
        self.origin.overrides.identity = true;
        self.origin.lines.retain(|field, _| !["certificate", "key"].contains(field));
        self
    }

    /// Logs in with a user's password in place of a certificate. The client sends the
    /// password over TLS, after it has verified the broker. A saved profile does not contain it.
    #[must_use]
    pub fn password(self, user: impl Into<String>, password: impl Into<String>) -> Profile {
        let login = LoginRequest { user: user.into(), password: password.into() };
        Profile { login: Some(Box::new(login)), ..self.identity_pem("", "") }
    }

    /// Expects this name in the broker's certificate in place of the address's host.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Profile {
        self.server_name = Some(name.into());
        self.origin.overrides.server_name = true;
        self
    }

    /// Connects only over this transport. `None`, the default, uses the first that works.
    #[must_use]
    pub fn transport(mut self, transport: impl Into<Option<Transport>>) -> Profile {
        self.transport = transport.into();
        self.origin.overrides.transport = true;
        self
    }

    /// Returns the transport that the profile insists on.
    pub fn required_transport(&self) -> Option<Transport> {
        self.transport
    }

    /// The same certificates, used at another address.
    #[must_use]
    pub fn at(mut self, address: impl Into<String>) -> Profile {
        self.address = address.into();
        self.origin.overrides.address = true;
        self
    }

    /// Returns where the brokers listen, as it was written.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the file that the profile was loaded from.
    pub fn file(&self) -> Option<&Path> {
        self.origin.file.as_deref()
    }

    /// Whether the client presents a certificate. Without one or a password it is anonymous.
    pub fn has_identity(&self) -> bool {
        !self.certificate.trim().is_empty()
    }

    /// Whether both profiles trust the same certificate authority, as those of one cluster do.
    pub fn has_same_authority(&self, other: &Profile) -> bool {
        !self.authority.is_empty() && self.authority.trim() == other.authority.trim()
    }

    /// Checks that authority, certificate and key are PEM of the right kind. Connecting does this too.
    ///
    /// # Errors
    /// The first field that is not.
    pub fn check(&self) -> Result<(), ProfileError> {
        self.authority().and(self.identity()).map(drop)
    }

    /// Loads the named profile of the user's configuration folder. Without a name: the profile or file that `QUIRE_PROFILE`
    /// names, else the default.
    ///
    /// # Errors
    /// If there is none, or its file cannot be used; [`ProfileError::advice`] says what to do.
    pub fn load(name: Option<&str>) -> Result<Profile, ProfileError> {
        match std::env::var(PROFILE_VARIABLE) {
            Ok(chosen) if name.is_none() && !chosen.is_empty() => Profile::load_name_or_file(&chosen),
            _ => Profile::load_in(&config_folder()?, name),
        }
    }

    /// Loads what a user chose: a profile's name, or a file. A file has a `/` in its path, or ends in `.toml` while no
    /// profile has that name. A leading `~` is the home folder.
    ///
    /// # Errors
    /// As [`Profile::load`].
    pub fn load_name_or_file(chosen: &str) -> Result<Profile, ProfileError> {
        reject_pasted_profile(chosen)?;
        if let Some(in_home) = chosen.strip_prefix("~/") {
            let folders = directories::BaseDirs::new().ok_or(ProfileError::NoConfigFolder)?;
            return Profile::load_file(&folders.home_dir().join(in_home));
        }
        let is_name = Profile::path(chosen).is_ok_and(|path| path.exists());
        match !is_name && (chosen.contains(std::path::is_separator) || chosen.ends_with(".toml")) {
            true => Profile::load_file(Path::new(chosen)),
            false => Profile::load_in(&config_folder()?, Some(chosen)),
        }
    }

    /// Loads the profile in this file.
    ///
    /// # Errors
    /// If it cannot be read, or does not hold a profile. No error quotes the file.
    pub fn load_file(path: &Path) -> Result<Profile, ProfileError> {
        let text = read_text(path)
            .map_err(|error| ProfileError::File { path: path.into(), why: error.to_string() })?;
        Profile::parse(&text, path)
    }

    fn parse(text: &str, path: &Path) -> Result<Profile, ProfileError> {
        let invalid = |why: String| ProfileError::Invalid { path: Some(path.into()), why };
        if text.trim().is_empty() {
            return Err(invalid(ProfileError::EMPTY.into()));
        }
        let mut fields = fields::parse_fields(text).map_err(invalid)?;
        let lines = fields.iter().map(|(name, field)| (*name, field.line)).collect_map();
        let mut take = |name| fields.remove(name).map(|field| field.value);
        let transport = take("transport");
        let mut profile = Profile {
            transport: None,
            address: take("address")
                .ok_or_else(|| invalid("address = \"quire://HOST:PORT\" is missing".into()))?,
            server_name: take("server_name"),
            authority: take("authority").unwrap_or_default(),
            certificate: take("certificate").unwrap_or_default(),
            key: take("key").unwrap_or_default(),
            login: None,
            origin: Origin { file: Some(path.into()), lines, ..Origin::default() },
        };
        if let Err(Error::Address { why, .. }) = profile.parsed_addresses() {
            return Err(profile.field_error("address", &format!("is not valid: {why}")));
        }
        profile.transport =
            parse_transport(transport.as_deref()).map_err(|why| profile.field_error("transport", why))?;
        if profile.expected_server_name().is_some_and(|name| ServerName::try_from(name).is_err()) {
            return Err(profile.field_error("server_name", "is not a host name"));
        }
        profile.origin.snapshot = Some(Arc::new(replaced::FileSnapshot::new(path, profile.clone())));
        Ok(profile)
    }

    /// Returns the profile as TOML, including the private key.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("a profile consists of strings")
    }

    /// Writes the profile into this file, readable by its owner alone; replaces what is there, whole or not at all.
    ///
    /// # Errors
    /// If the folder cannot be made or the file not written.
    pub fn save(&self, path: &Path) -> Result<(), ProfileError> {
        write_private_file(path, &self.to_toml())
            .map_err(|e| ProfileError::File { path: path.into(), why: e.to_string() })
    }

    /// Writes the profile into the user's configuration folder under this name, and returns its file.
    ///
    /// # Errors
    /// If the name cannot be a file's, or as [`Profile::save`].
    pub fn save_as(&self, name: &str) -> Result<PathBuf, ProfileError> {
        let path = Profile::path(name)?;
        self.save(&path)?;
        Ok(path)
    }

    /// Returns the file of the profile of this name, whether it exists or not.
    ///
    /// # Errors
    /// If the name cannot be a file's, or the user has no configuration folder.
    pub fn path(name: &str) -> Result<PathBuf, ProfileError> {
        profile_path(&config_folder()?, name)
    }

    /// Returns the name of the default profile, whether it exists or not.
    ///
    /// # Errors
    /// If there is none, or the choice cannot be read.
    pub fn default_name() -> Result<String, ProfileError> {
        default_name(&config_folder()?)
    }

    /// Makes the profile of this name the default.
    ///
    /// # Errors
    /// If the name cannot be a file's, or the choice not be written.
    pub fn make_default(name: &str) -> Result<(), ProfileError> {
        let folder = config_folder()?;
        profile_path(&folder, name)?;
        let path = default_path(&folder);
        write_private_file(&path, &format!("{name}\n"))
            .map_err(|e| ProfileError::File { path, why: e.to_string() })
    }

    /// Returns the names of the profiles in the user's configuration folder, sorted.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn names() -> Result<Vec<String>, ProfileError> {
        let folder = config_folder()?;
        let path = folder.join(PROFILES_FOLDER);
        let entries = match fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(|e| ProfileError::File { path, why: e.to_string() })?,
        };
        let name = |entry: &fs::DirEntry| Some(entry.file_name().to_str()?.strip_suffix(".toml")?.to_owned());
        let mut names: Vec<_> = entries.iter().filter_map(name).collect();
        names.retain(|name| profile_path(&folder, name).is_ok());
        names.sort();
        Ok(names)
    }

    /// Deletes the profile of this name. If it was the default, no profile is the default afterwards.
    ///
    /// # Errors
    /// If there is no such profile, or its file cannot be deleted.
    pub fn remove(name: &str) -> Result<(), ProfileError> {
        let folder = config_folder()?;
        let remove = |path: PathBuf| {
            fs::remove_file(&path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => ProfileError::Missing { name: name.to_owned(), path },
                _ => ProfileError::File { path, why: error.to_string() },
            })
        };
        remove(profile_path(&folder, name)?)?;
        if default_name(&folder).is_ok_and(|default| default == name) {
            remove(default_path(&folder))?;
        }
        Ok(())
    }

    fn load_in(folder: &Path, name: Option<&str>) -> Result<Profile, ProfileError> {
        let name = match name {
            Some(name) => name.to_owned(),
            None => default_name(folder)?,
        };
        let path = profile_path(folder, &name)?;
        if !path.exists() {
            return Err(ProfileError::Missing { name, path });
        }
        Profile::load_file(&path)
    }

    pub(crate) fn parsed_addresses(&self) -> Result<Vec<Address>, Error> {
        Address::parse_list(&self.address)
    }

    pub(crate) fn login(&self) -> Option<&LoginRequest> {
        self.login.as_deref()
    }

    pub(crate) fn expected_server_name(&self) -> Option<&str> {
        self.server_name.as_deref()
    }

    pub(crate) fn authority(&self) -> Result<Vec<CertificateDer<'static>>, ProfileError> {
        if self.authority.trim().is_empty() {
            let why = "it names no authority whose certificates to trust".into();
            return Err(ProfileError::Invalid { path: self.origin.file.clone(), why });
        }
        self.parse_pem("authority", &self.authority, pem::parse_certificates)
    }

    /// Returns the client's certificate and key; `None` for an anonymous client.
    pub(crate) fn identity(&self) -> Result<Option<Identity>, ProfileError> {
        const INCOMPLETE_IDENTITY: &str = "is missing: certificate and key come together or not at all";
        match (self.has_identity(), !self.key.trim().is_empty()) {
            (false, false) => Ok(None),
            (false, true) => Err(self.field_error("certificate", INCOMPLETE_IDENTITY)),
            (true, false) => Err(self.field_error("key", INCOMPLETE_IDENTITY)),
            (true, true) => Ok(Some(Identity {
                chain: self.parse_pem("certificate", &self.certificate, pem::parse_certificates)?,
                key: self.parse_pem("key", &self.key, pem::parse_key)?,
            })),
        }
    }

    fn parse_pem<T>(
        &self,
        field: &str,
        text: &str,
        parse: fn(&str) -> Result<T, PemError>,
    ) -> Result<T, ProfileError> {
        parse(text).map_err(|error| match error {
            PemError::NoCertificate | PemError::NoKey
                if !text.trim().contains('\n') && (text.contains('.') || text.starts_with(['/', '~'])) =>
            {
                self.field_error(field, "is a path: paste the file's PEM text between \"\"\" and \"\"\"")
            }
            _ => self.field_error(field, &error.to_string()),
        })
    }

    /// Returns an error about one field, with its file and line.
    pub(crate) fn field_error(&self, field: &str, cause: &str) -> ProfileError {
        let line = self.origin.lines.get(field).map(|line| format!("line {line}: ")).unwrap_or_default();
        ProfileError::Invalid { path: self.origin.file.clone(), why: format!("{line}the {field} {cause}") }
    }
}

/// Shows every field of the profile except the private key and the password.
impl fmt::Debug for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Profile")
            .field("address", &self.address)
            .field("server_name", &self.server_name)
            .field("has_authority", &!self.authority.is_empty())
            .field("has_identity", &!self.key.is_empty())
            .finish()
    }
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {FILE_BYTES_MAX} bytes")));
    }
    text::decode(&bytes).map_err(|error| io::Error::other(format!("it {error}")))
}

fn config_folder() -> Result<PathBuf, ProfileError> {
    let folders = directories::BaseDirs::new().ok_or(ProfileError::NoConfigFolder)?;
    Ok(folders.config_dir().join("quire"))
}

fn default_path(folder: &Path) -> PathBuf {
    folder.join("default-profile")
}

fn default_name(folder: &Path) -> Result<String, ProfileError> {
    let path = default_path(folder);
    match read_text(&path) {
        Ok(name) if !name.trim().is_empty() => Ok(name.trim().to_owned()),
        Ok(_) => Err(ProfileError::NoDefault { looked_for: path }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(ProfileError::NoDefault { looked_for: path })
        }
        Err(error) => Err(ProfileError::File { path, why: error.to_string() }),
    }
}

/// Errors repeat names and paths, so a profile's text must not be used as one.
fn reject_pasted_profile(chosen: &str) -> Result<(), ProfileError> {
    if chosen.contains('\n') || chosen.contains("-----BEGIN") {
        let why = "expected a name or a path, and got the contents of a file".into();
        return Err(ProfileError::Invalid { path: None, why });
    }
    Ok(())
}

fn profile_path(folder: &Path, name: &str) -> Result<PathBuf, ProfileError> {
    reject_pasted_profile(name)?;
    let is_fine = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if name.is_empty() || name.len() > 100 || name.starts_with('.') || !name.bytes().all(is_fine) {
        return Err(ProfileError::Name(name.chars().take(100).collect()));
    }
    Ok(folder.join(PROFILES_FOLDER).join(format!("{name}.toml")))
}

/// Write beside it, sync, rename: a reader sees the old file or the new one, and never a key that others can read.
fn write_private_file(path: &Path, text: &str) -> io::Result<()> {
    replace_file_with(path, text, |_| Ok(()))
}

/// `prepare` gets the new file before it is in place.
fn replace_file_with(
    path: &Path,
    text: &str,
    prepare: impl FnOnce(&fs::File) -> io::Result<()>,
) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut folders = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut folders, 0o700);
    folders.recursive(true).create(folder)?;
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    // Random, because containers that share a volume have the same process ids.
    name.push(format!(".{:x}.new", RandomState::new().hash_one(path)));
    let beside = folder.join(name);
    let mut options = fs::OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = (|| {
        let mut file = options.open(&beside)?;
        file.write_all(text.as_bytes())?;
        prepare(&file)?;
        file.sync_all()?;
        fs::rename(&beside, path)
    })();
    if written.is_err() {
        let _ = fs::remove_file(&beside);
    }
    written
}

fn parse_transport(name: Option<&str>) -> Result<Option<Transport>, &'static str> {
    match name.map(|name| name.trim().to_ascii_lowercase()).as_deref() {
        None | Some("auto") => Ok(None),
        Some("tcp") => Ok(Some(Transport::Tcp)),
        Some("quic") => Ok(Some(Transport::Quic)),
        Some(_) => Err("must be \"tcp\", \"quic\" or \"auto\""),
    }
}

fn deserialize_transport<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Transport>, D::Error> {
    let name = Option::<String>::deserialize(deserializer)?;
    parse_transport(name.as_deref()).map_err(|why| de::Error::custom(format!("transport {why}")))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn test_profile() -> Profile {
        Profile::new("quire://127.0.0.1:9440")
            .authority_pem("-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n")
            .identity_pem("certificate\n", "the secret\n")
    }

    #[test]
    fn saved_profile_loads_and_has_mode_0600() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = profile_path(folder.path(), "dev").expect("a plain name");
        test_profile().save(&path).expect("the folder is ours");
        test_profile().at("quire://127.0.0.1:1").save(&path).expect("replacing is fine too");
        let loaded = Profile::load_in(folder.path(), Some("dev")).expect("just saved");
        assert_eq!(loaded, test_profile().at("quire://127.0.0.1:1"));
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            let mode = fs::metadata(&path).expect("it is there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        let files = fs::read_dir(folder.path().join("profiles")).expect("it is there").count();
        assert_eq!(files, 1, "nothing is left beside it");
    }

    #[test]
    fn the_default_is_used_unless_another_is_named() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let none = Profile::load_in(folder.path(), None).expect_err("nothing is set up");
        assert!(none.advice().contains("quire dev"), "{}", none.advice());
        test_profile().save(&profile_path(folder.path(), "a").expect("a name")).expect("the folder is ours");
        fs::write(default_path(folder.path()), "a\n").expect("the folder is ours");
        assert_eq!(Profile::load_in(folder.path(), None), Ok(test_profile()));
        let missing = Profile::load_in(folder.path(), Some("b")).expect_err("no such profile");
        assert_matches!(missing, ProfileError::Missing { .. }, "{missing}");
    }

    #[test]
    fn a_damaged_file_is_named_with_what_is_wrong() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("p.toml");
        for (text, part) in [
            ("address = 5", "address"),
            ("address = \"a:1\"\ncolour = \"red\"", "colour"),
            ("address = \"http://a\"", "quire://"),
        ] {
            fs::write(&path, text).expect("the folder is ours");
            let error = Profile::load_file(&path).expect_err("not a profile").to_string();
            assert!(error.contains(part) && error.contains("p.toml"), "{error}");
        }
    }

    #[test]
    fn a_profile_inside_a_programs_configuration_accepts_every_transport_of_a_file() {
        let parse = |name: &str| {
            let text = format!("address = \"quire://a:1\"\ntransport = \"{name}\"");
            toml::from_str::<Profile>(&text).map(|profile| profile.required_transport())
        };
        assert_eq!((parse("auto"), parse("TCP")), (Ok(None), Ok(Some(Transport::Tcp))));
        assert!(parse("udp").is_err_and(|error| error.message().starts_with("transport must be")));
    }

    #[test]
    fn a_name_never_leads_out_of_the_folder() {
        for name in ["", "..", "../a", "a/b", ".hidden"] {
            assert!(profile_path(Path::new("/x"), name).is_err(), "{name:?}");
        }
    }

    const SECRET: &str = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgZzZ=";

    /// The certificate begins in line 3, the key in line 8.
    fn text_with_key(key: &str) -> String {
        let certificate = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";
        format!(
            "address = \"a:1\"\nauthority = {certificate:?}\ncertificate = \"\"\"\n{certificate}\"\"\"\nkey = {key}\n"
        )
    }

    fn test_key() -> String {
        format!("\"\"\"\n-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----\n\"\"\"")
    }

    /// Returns the error for this text. It must hold no part of the key, as text or as numbers.
    fn error_for(text: &str) -> Option<String> {
        let error = Profile::parse(text, Path::new("p.toml")).and_then(|profile| profile.check()).err()?;
        let shown = format!("{error} {error:?}");
        for part in SECRET.as_bytes().windows(4) {
            assert!(!shown.contains(&*String::from_utf8_lossy(part)), "{shown}");
            assert!(!shown.contains(format!("{part:?}").trim_matches(['[', ']'])), "{shown}");
        }
        Some(error.to_string())
    }

    #[test]
    fn a_broken_profile_gets_its_line_and_cause() {
        let whole = text_with_key(&test_key());
        assert_eq!(error_for(&whole), None);
        assert_eq!(error_for(&whole.replace('\n', "\r\n    ")), None);
        for (text, expected) in [
            (text_with_key(test_key().trim_end_matches('"')), "line 8: a quote is not closed"),
            (text_with_key(&format!("\"{SECRET}")), "line 8: a quote is not closed"),
            (whole.replace("\"\"\"\nkey", "key"), "line 3: a quote is not closed"),
            (
                text_with_key(&test_key().replace('\n', " ")),
                "line 8: the key has a -----BEGIN or -----END that",
            ),
            (text_with_key(&format!("[{}]", test_key())), "line 8: key must be text"),
            (text_with_key("\"/etc/quire/client.key\""), "line 8: the key is a path"),
            (whole.replace("PRIVATE", "ENCRYPTED PRIVATE"), "line 8: the key is protected by a passphrase"),
            (whole.replace("PRIVATE KEY", "CERTIFICATE"), "line 8: the key is a certificate"),
            (whole.replace("-----END PRIVATE KEY-----", ""), "line 8: the key is damaged: its -----END"),
            (format!("{{\"key\": \"{SECRET}\"}}"), "line 1: the file is JSON"),
            (test_key().replace('"', ""), "line 1: the file is PEM"),
            (format!("address = {}", test_key()), "line 1: the address is not valid"),
            (format!("server_name = {}\n{whole}", test_key()), "line 1: the server_name is not"),
            (format!("{SECRET}1"), "line 1: unknown field;"),
        ] {
            let error = error_for(&text).expect(expected);
            assert!(error.starts_with(&format!("profile p.toml: {expected}")), "{error}");
        }
        let as_name = Profile::load_name_or_file(&format!("{SECRET}/\n")).expect_err("not a name");
        assert!(!as_name.to_string().contains(&SECRET[..4]), "{as_name}");
    }

    #[test]
    fn no_typing_error_prints_the_key() {
        for whole in [text_with_key(&test_key()), text_with_key(&test_key().replace('\n', " "))] {
            for at in 0..whole.len() {
                error_for(&whole[..at]);
                error_for(&whole[at..]);
                for typed in ["", "\"", "\"\"\"", "\\", "\n", "=", "-", "é"] {
                    error_for(&format!("{}{typed}{}", &whole[..at], &whole[at + 1..]));
                }
            }
        }
    }

    #[test]
    fn the_key_is_not_shown() {
        assert!(!format!("{:?}", test_profile()).contains("secret"));
    }
}
