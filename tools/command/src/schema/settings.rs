//! A schema registry's address, login and certificates, from a flag, the environment or a profile.
//!
//! A profile's settings are in a file beside it, because the client crate rejects a profile with an unknown field.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use quire_base::http::Url;
use quire_base::tls::{ClientConfig, client_config};
use quire_base::whole_file;
use quire_protocol::limits;
use serde::{Deserialize, Serialize};

use crate::choice::ClusterChoice;
use crate::failure::{Failure, describe_io};
use crate::flags::path_parser;

const VARIABLE: &str = "QUIRE_SCHEMA_REGISTRY";

/// How to reach a schema registry.
#[derive(Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegistrySettings {
    /// The registry's address, or several with commas
    #[arg(value_name = "URL")]
    pub url: Option<String>,
    /// The user or API key to log in with
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The file that holds the user's password
    #[arg(long, value_name = "FILE", value_parser = path_parser(), requires = "user")]
    password_file: Option<PathBuf>,
    /// The file that holds a bearer token
    #[arg(long, value_name = "FILE", value_parser = path_parser(), conflicts_with = "user")]
    token_file: Option<PathBuf>,
    /// Trust only the authorities in this PEM file [default: those of the system]
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    authority: Option<PathBuf>,
    /// Present the client certificate in this PEM file
    #[arg(long, value_name = "FILE", value_parser = path_parser(), requires = "key")]
    certificate: Option<PathBuf>,
    /// The PEM file of that certificate's key
    #[arg(long, value_name = "FILE", value_parser = path_parser(), requires = "certificate")]
    key: Option<PathBuf>,
    #[arg(skip)]
    #[serde(skip)]
    password: Option<String>,
    #[arg(skip)]
    #[serde(skip)]
    token: Option<String>,
}

impl RegistrySettings {
    /// Returns the file that holds the settings for the profile in `profile_file`.
    pub fn file_beside(profile_file: &Path) -> PathBuf {
        profile_file.with_extension("registry")
    }

    /// Loads a profile's settings, if it has any. Relative paths in them start at the profile's folder.
    ///
    /// # Errors
    /// If the file is unreadable or invalid. No error quotes it.
    pub fn load(profile_file: &Path) -> Result<Option<RegistrySettings>, Failure> {
        let file = RegistrySettings::file_beside(profile_file);
        let text = match whole_file::read_text(&file, limits::CONFIG_FILE_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| Failure::file(&file, &error))?,
        };
        let mut settings: RegistrySettings = toml::from_str(&text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            Failure::usage(format!("{}: line {line} is not a setting of a schema registry", file.display()))
                .hint("write NAME = \"TEXT\" for url, user, password_file, token_file, authority, certificate and key")
        })?;
        settings.urls().map_err(|why| Failure::usage(format!("{}: {why}", file.display())))?;
        settings.resolve_paths(file.parent().unwrap_or(Path::new("")));
        Ok(Some(settings))
    }

    /// Checks the settings without connecting.
    ///
    /// # Errors
    /// If the address or a named file is invalid.
    pub fn check(&self) -> Result<(), Failure> {
        self.tls(&self.urls().map_err(Failure::usage)?).map_err(Failure::usage)?;
        for file in self.password_file.iter().chain(&self.token_file) {
            read_secret(file).map_err(Failure::usage)?;
        }
        Ok(())
    }

    /// Stores the settings for a profile. Secrets stay in their own files.
    ///
    /// # Errors
    /// If writing fails.
    pub fn save(mut self, profile_file: &Path) -> Result<(), Failure> {
        self.resolve_paths(&std::env::current_dir().map_err(|error| Failure::file(Path::new("."), &error))?);
        let text = toml::to_string(&self).map_err(|error| Failure::usage(error.to_string()))?;
        let file = RegistrySettings::file_beside(profile_file);
        std::fs::write(&file, text).map_err(|error| Failure::folder(&file, &error))
    }

    /// Returns the settings for the registry that `flag`, else the environment, else the profile names.
    pub(super) fn choose(
        flag: Option<&str>,
        choice: &ClusterChoice,
    ) -> Result<Option<RegistrySettings>, Failure> {
        // Connecting reports a missing or broken profile.
        let profile = choice.file().map(|file| RegistrySettings::load(&file)).transpose()?.flatten();
        Ok(RegistrySettings::combine(flag, RegistrySettings::from_env(), profile.unwrap_or_default()))
    }

    /// A source that names another address contributes nothing, so that its login goes to no other server.
    fn combine(
        flag: Option<&str>,
        env: RegistrySettings,
        profile: RegistrySettings,
    ) -> Option<RegistrySettings> {
        let url = flag
            .or(env.url.as_deref())
            .or(profile.url.as_deref())
            .filter(|url| !["", "none"].contains(url))?
            .to_owned();
        let is_same = |other: &String| other.trim_end_matches('/') == url.trim_end_matches('/');
        let [env, mut profile] = [env, profile].map(|source| match source.url.as_ref().is_none_or(is_same) {
            true => source,
            false => RegistrySettings::default(),
        });
        if env.user.is_some() {
            profile.token_file = None;
        }
        Some(RegistrySettings {
            url: Some(url),
            user: env.user.or(profile.user),
            password_file: env.password_file.or(profile.password_file),
            token_file: env.token_file.or(profile.token_file),
            authority: env.authority.or(profile.authority),
            certificate: env.certificate.or(profile.certificate),
            key: env.key.or(profile.key),
            password: env.password,
            token: env.token,
        })
    }

    fn from_env() -> RegistrySettings {
        let text =
            |suffix| std::env::var(format!("{VARIABLE}{suffix}")).ok().filter(|value| !value.is_empty());
        let path = |suffix| text(suffix).map(|path| quire_base::home::from_home(path.into()));
        RegistrySettings {
            url: text(""),
            user: text("_USER"),
            password_file: path("_PASSWORD_FILE"),
            token_file: path("_TOKEN_FILE"),
            authority: path("_AUTHORITY"),
            certificate: path("_CERTIFICATE"),
            key: path("_KEY"),
            password: text("_PASSWORD"),
            token: text("_TOKEN"),
        }
    }

    fn resolve_paths(&mut self, folder: &Path) {
        let RegistrySettings { password_file, token_file, authority, certificate, key, .. } = self;
        for path in [password_file, token_file, authority, certificate, key].into_iter().flatten() {
            *path = folder.join(quire_base::home::from_home(path.clone()));
        }
    }

    /// No error quotes the address, because it may hold a password.
    pub(super) fn urls(&self) -> Result<Vec<Url>, String> {
        let text = self.url.as_deref().unwrap_or_default();
        if text.contains('@') {
            return Err(format!(
                "the schema registry's address holds a login: set {VARIABLE}_USER and {VARIABLE}_PASSWORD instead"
            ));
        }
        let urls: Option<_> =
            text.split(',').map(|url| Url::parse(url.trim()).filter(|_| !url.contains('?'))).collect();
        urls.ok_or_else(|| "the schema registry's address must be http://HOST:PORT or https://HOST:PORT, with an optional path".into())
    }

    pub(super) fn tls(&self, urls: &[Url]) -> Result<Option<Arc<ClientConfig>>, String> {
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.to_string_lossy().into_owned());
        if self.certificate.is_some() != self.key.is_some() {
            return Err(format!("a client certificate needs both {VARIABLE}_CERTIFICATE and {VARIABLE}_KEY"));
        }
        if (self.authority.is_some() || self.key.is_some()) && !urls.iter().all(Url::is_secure) {
            return Err(
                "certificates are set for the schema registry, but its address does not begin with https://"
                    .into(),
            );
        }
        let identity = text(&self.certificate).zip(text(&self.key));
        let config =
            || client_config(text(&self.authority).as_deref(), &format!("{VARIABLE}_AUTHORITY"), identity);
        urls.iter().any(Url::is_secure).then(config).transpose()
    }

    /// Returns the value of the `Authorization` header. Reads the secret's file each time, so a renewed token needs no restart.
    pub(super) fn authorization(&self) -> Result<Option<String>, String> {
        let secret = |given: &Option<String>, file: &Option<PathBuf>| match given {
            Some(given) => Ok(Some(given.trim_end_matches(['\r', '\n']).to_owned())),
            None => file.as_deref().map(read_secret).transpose(),
        };
        if let Some(token) = secret(&self.token, &self.token_file)? {
            return Ok(Some(format!("Bearer {}", token.trim())));
        }
        match (&self.user, secret(&self.password, &self.password_file)?) {
            (None, None) => Ok(None),
            (Some(user), Some(password)) => {
                Ok(Some(format!("Basic {}", BASE64.encode(format!("{user}:{password}")))))
            }
            (Some(_), None) => {
                Err(format!("the schema registry's user has no password: set {VARIABLE}_PASSWORD"))
            }
            (None, Some(_)) => {
                Err(format!("the schema registry's password has no user: set {VARIABLE}_USER"))
            }
        }
    }
}

/// Shows no secret.
impl fmt::Debug for RegistrySettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistrySettings").field("user", &self.user).finish_non_exhaustive()
    }
}

fn read_secret(file: &Path) -> Result<String, String> {
    let failed = |why: &str| format!("{}: {why}", file.display());
    if file.exists() && !file.is_file() {
        return Err(failed("it must be a regular file, because it is read for each request"));
    }
    whole_file::read_secret(file).map_err(|error| failed(&describe_io(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_goes_only_to_the_address_that_it_was_set_for() {
        let source = |url: Option<&str>, user: Option<&str>| RegistrySettings {
            url: url.map(Into::into),
            user: user.map(Into::into),
            ..RegistrySettings::default()
        };
        for (flag, env, expected) in [
            (None, (None, None), Some(("p", Some("stored")))),
            (Some("p/"), (None, None), Some(("p/", Some("stored")))),
            (Some("f"), (None, None), Some(("f", None))),
            (None, (Some("e"), None), Some(("e", None))),
            (Some("f"), (Some("e"), Some("set")), Some(("f", None))),
            (Some("f"), (None, Some("set")), Some(("f", Some("set")))),
            (Some("none"), (Some("e"), None), None),
        ] {
            let combined =
                RegistrySettings::combine(flag, source(env.0, env.1), source(Some("p"), Some("stored")));
            assert_eq!(combined, expected.map(|(url, user)| source(Some(url), user)), "{flag:?} {env:?}");
        }
    }
}
