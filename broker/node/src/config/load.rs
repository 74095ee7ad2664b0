//! Parses the file and the environment into [`raw::Config`](super::raw). Keys are checked first, so that a
//! typo is reported with its line and a suggestion.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use quire_protocol::limits;
use quire_protocol::nearest::nearest;
use quire_protocol::quantity::{self, Unit};
use serde::Deserialize;
use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

use super::{mirror, raw};

/// A configuration that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read configuration {}: {source}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The I/O error that caused the failure.
        source: io::Error,
    },
    /// The text is not TOML, or a value has the wrong type.
    #[error("{origin}, line {line}: {message}")]
    Syntax {
        /// The source of the text.
        origin: String,
        /// The line, counted from 1.
        line: usize,
        /// The parser's message.
        message: String,
    },
    /// No such option.
    #[error("{place}: no option \"{name}\"{}", nearest.as_ref().map(|n| format!("; did you mean \"{n}\"?")).unwrap_or_default())]
    Unknown {
        /// The file and line, or the environment.
        place: String,
        /// The unknown name.
        name: String,
        /// The known option whose name is closest to the unknown name.
        nearest: Option<String>,
    },
    /// An environment variable's value does not fit its option.
    #[error("environment variable {variable}: expected {expected}")]
    Variable {
        /// The environment variable's name.
        variable: String,
        /// The expected type.
        expected: &'static str,
    },
    /// An environment variable's value is not text.
    #[error("environment variable {variable}: its value is not UTF-8")]
    NotText {
        /// The environment variable's name.
        variable: String,
    },
    /// A value out of its option's range.
    #[error("{option} = \"{value}\": expected {expected}")]
    Value {
        /// The option, with its section.
        option: String,
        /// The rejected value.
        value: String,
        /// The valid values.
        expected: String,
    },
}

pub(super) fn read_file(file: &Path) -> Result<String, ConfigError> {
    quire_base::whole_file::read_text(file, limits::CONFIG_FILE_BYTES_MAX)
        .map_err(|source| ConfigError::Read { file: file.to_owned(), source })
}

/// Reads a broker's file, if there is one, and only the variables that start with `prefix`.
pub(super) fn read_for_section(file: Option<&Path>, prefix: &str) -> Result<raw::Config, ConfigError> {
    let text = file.map(read_file).transpose()?.unwrap_or_default();
    let origin = file.map(|file| file.display().to_string()).unwrap_or_default();
    let variables =
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(prefix.as_bytes()));
    parse_raw_config(&text, &origin, config_variables(variables)?)
}

/// Reads `text`, then lets variables override it.
pub(super) fn parse_raw_config(
    text: &str,
    origin: &str,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<raw::Config, ConfigError> {
    let known = default_options();
    let tree = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        let message = cause_in_line(text, at).unwrap_or(error.message()).to_owned();
        ConfigError::Syntax { origin: origin.to_owned(), line: line_number(text, at), message }
    })?;
    reject_unknown(tree.get_ref(), &known, text, origin)?;
    let text = &expand_units(tree.get_ref(), &known, text);
    // Deserialize from the text first, so that errors name the line. Overrides are then applied as values.
    let given: raw::Config = toml::from_str(text).map_err(|error| syntax_error(&error, text, origin))?;
    let mut table = Table::try_from(given).expect("our own options serialise");
    for (variable, value) in variables {
        apply_variable(&mut table, &known, &variable, &value)?;
    }
    let config = raw::Config::deserialize(table);
    config.map_err(|error| syntax_error(&error, "", "the environment"))
}

/// Returns the variables that name a section. Others belong to other programs, and need not be UTF-8.
pub(super) fn config_variables(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, ConfigError> {
    let known = default_options();
    let named = variables.into_iter().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let section = name.strip_prefix("QUIRE_")?.split('_').next()?.to_lowercase();
        known.contains_key(&section).then_some((name, value))
    });
    named
        .map(|(variable, value)| match value.into_string() {
            Ok(value) => Ok((variable, value)),
            Err(_) => Err(ConfigError::NotText { variable }),
        })
        .collect()
}

/// Returns every section and option with its default.
fn default_options() -> Table {
    Table::try_from(raw::Config::default()).expect("our own options serialise")
}

fn default_source_options() -> Table {
    Table::try_from(mirror::RawSource::default()).expect("our own options serialise")
}

/// Returns the name, the given options and the default options of each known section, and of each source of mirrors.
/// Deserializing reports a section that is not a table.
fn given_sections<'a, 'i>(tree: &'a DeTable<'i>, known: &Table) -> Vec<(String, &'a DeTable<'i>, Table)> {
    let sections = tree.iter().filter_map(|(name, body)| {
        let name: &str = name.get_ref();
        Some((name.to_owned(), body.get_ref().as_table()?, known.get(name)?.as_table()?.clone()))
    });
    let sources = given_sources(tree).into_iter().flatten().filter_map(|(name, body)| {
        Some((
            format!("mirror.sources.{}", name.get_ref()),
            body.get_ref().as_table()?,
            default_source_options(),
        ))
    });
    sections.chain(sources).collect()
}

fn given_sources<'a, 'i>(tree: &'a DeTable<'i>) -> Option<&'a DeTable<'i>> {
    tree.get("mirror")?.get_ref().get("sources")?.get_ref().as_table()
}

fn reject_unknown(tree: &DeTable<'_>, known: &Table, text: &str, origin: &str) -> Result<(), ConfigError> {
    if let Some(section) = tree.keys().find(|section| !known.contains_key(section.get_ref().as_ref())) {
        let place = format_location(origin, text, section.span().start);
        return Err(unknown_key_error(place, section.get_ref().to_string(), known.keys()));
    }
    if let Some((key, _)) =
        given_sources(tree).into_iter().flatten().find(|(_, body)| !body.get_ref().is_table())
    {
        let place = format_location(origin, text, key.span().start);
        let option = key.get_ref();
        let name = format!("mirror.sources.{option}");
        let nearest = Some(format!("mirror.sources.NAME.{option}"));
        return Err(ConfigError::Unknown { place, name, nearest });
    }
    for (section, given, options) in given_sections(tree, known) {
        let unknown = given.iter().find(|(key, _)| !options.contains_key(key.get_ref().as_ref()));
        let Some((key, value)) = unknown else { continue };
        let option: &str = key.get_ref();
        let place = format_location(origin, text, key.span().start);
        let name = format!("{section}.{option}");
        let instead = match section.as_str() {
            "mirror" => Some("sources.NAME".to_owned()),
            _ if options.contains_key(&format!("{option}_file")) => Some(format!("{option}_file")),
            _ => value_text(value.get_ref()).and_then(|value| suggest_known_unit(option, value, &options)),
        };
        return Err(match instead {
            Some(instead) => {
                ConfigError::Unknown { place, name, nearest: Some(format!("{section}.{instead}")) }
            }
            None => unknown_key_error(place, name, &qualified_names(&section, &options)),
        });
    }
    Ok(())
}

/// Replaces durations and sizes, as in `session_ms = "45s"`, with plain numbers. Line numbers do not change.
/// Other strings stay, and fail to deserialize.
fn expand_units(tree: &DeTable<'_>, known: &Table, text: &str) -> String {
    let mut plain = text.to_owned();
    let mut found = Vec::new();
    for (_, body, options) in given_sections(tree, known) {
        for (key, value) in body {
            let option = key.get_ref().as_ref();
            if let (Some(Value::Integer(_)), DeValue::String(given)) = (options.get(option), value.get_ref())
                && let Some(number) = parse_with_unit(option, given)
            {
                found.push((value.span(), number));
            }
        }
    }
    found.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    for (span, number) in found {
        plain.replace_range(span, &number.to_string());
    }
    plain
}

/// Converts `45s` to milliseconds, or `4MiB` to bytes, according to the unit in the option's name.
fn parse_with_unit(option: &str, text: &str) -> Option<i64> {
    let number = match Unit::of(option) {
        Some(unit) => unit.count(text)?,
        None => quantity::whole(text)?,
    };
    number.try_into().ok()
}

/// Suggests `session_ms = 45000` for `session_seconds = 45`. Suggesting only the name would change the
/// duration.
fn suggest_known_unit(option: &str, value: &str, options: &Table) -> Option<String> {
    let known: Vec<&str> = options.keys().map(String::as_str).collect();
    let (known, number) = quantity::in_known_unit(option, value, known)?;
    Some(format!("{known} = {number}"))
}

fn value_text<'a>(value: &'a DeValue<'_>) -> Option<&'a str> {
    match value {
        DeValue::String(text) => Some(text),
        DeValue::Integer(number) => Some(number.as_str()),
        DeValue::Float(number) => Some(number.as_str()),
        _ => None,
    }
}

fn qualified_names(section: &str, options: &Table) -> Vec<String> {
    options.keys().map(|option| format!("{section}.{option}")).collect()
}

/// Applies one variable, unless it names no section.
fn apply_variable(table: &mut Table, known: &Table, variable: &str, text: &str) -> Result<(), ConfigError> {
    let Some(name) = variable.strip_prefix("QUIRE_").map(str::to_lowercase) else { return Ok(()) };
    let Some((section, option)) = name.split_once('_') else { return Ok(()) };
    if section == "mirror" {
        return apply_source_variable(table, option, variable, text);
    }
    let Some(Value::Table(options)) = known.get(section) else { return Ok(()) };
    let Some(default) = options.get(option) else {
        if text.is_empty() || is_kubernetes_variable(option, text) {
            return Ok(());
        }
        let names: Vec<String> = options.keys().map(|key| variable_name(section, key)).collect();
        return Err(unknown_key_error("environment".to_owned(), variable.to_owned(), &names));
    };
    // An empty variable is unset, except where empty is a value of the option.
    if text.is_empty() && !default.is_array() && default.as_str() != Some("") {
        return Ok(());
    }
    let value = parse_as_type_of(option, default, text)
        .map_err(|expected| ConfigError::Variable { variable: variable.to_owned(), expected })?;
    if let Some(Value::Table(section)) = table.get_mut(section) {
        section.insert(option.to_owned(), value);
    }
    Ok(())
}

/// Applies `QUIRE_MIRROR_SOURCES_<NAME>_<OPTION>`. `path` is the part behind the section, in lower case.
fn apply_source_variable(
    table: &mut Table,
    path: &str,
    variable: &str,
    text: &str,
) -> Result<(), ConfigError> {
    if text.is_empty() || !path.starts_with("source") || is_kubernetes_variable(path, text) {
        return Ok(());
    }
    let options = default_source_options();
    let found = options.iter().find_map(|(option, default)| {
        Some((
            path.strip_prefix("sources_")?.strip_suffix(option.as_str())?.strip_suffix('_')?,
            option,
            default,
        ))
    });
    let Some((name, option, default)) = found else {
        let section = format!("mirror_sources_{}", path.split('_').nth(1).unwrap_or("name"));
        let names: Vec<String> = options.keys().map(|key| variable_name(&section, key)).collect();
        return Err(unknown_key_error("environment".to_owned(), variable.to_owned(), &names));
    };
    let value = parse_as_type_of(option, default, text)
        .map_err(|expected| ConfigError::Variable { variable: variable.to_owned(), expected })?;
    let sources = table["mirror"]["sources"].as_table_mut().expect("the sources serialise as a table");
    // A shell cannot set a variable with a hyphen in its name.
    let hyphenated =
        sources.keys().find(|known| known.replace('-', "_") == name && !sources.contains_key(name));
    let name = hyphenated.map_or(name, String::as_str).to_owned();
    sources.entry(name).or_insert_with(|| options.clone().into())[option] = value;
    Ok(())
}

/// Whether Kubernetes set the variable, for a service with a name such as `quire-broker` or `quire-admin-0`.
fn is_kubernetes_variable(option: &str, text: &str) -> bool {
    let words: Vec<_> = option.split('_').collect();
    words.windows(2).any(|pair| matches!(pair, ["service", "host" | "port"]))
        || words.windows(3).any(|three| matches!(three, ["port", _, "tcp" | "udp" | "sctp"]))
        || words.ends_with(&["port"]) && text.contains("://")
}

fn variable_name(section: &str, option: &str) -> String {
    format!("QUIRE_{section}_{option}").to_uppercase()
}

/// Parses a variable as the type of the option's default.
fn parse_as_type_of(option: &str, default: &Value, text: &str) -> Result<Value, &'static str> {
    match default {
        Value::Integer(_) => parse_with_unit(option, text).map(Value::Integer).ok_or("a whole number"),
        Value::Boolean(_) => {
            text.trim().to_lowercase().parse().map(Value::Boolean).map_err(|_| "true or false")
        }
        Value::Array(_) => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            Ok(Value::Array(items.map(|item| Value::String(item.to_owned())).collect()))
        }
        _ => Ok(Value::String(text.to_owned())),
    }
}

fn unknown_key_error<'a, S: AsRef<str> + 'a>(
    place: String,
    name: String,
    known: impl IntoIterator<Item = &'a S>,
) -> ConfigError {
    let nearest = nearest(&name, known.into_iter().map(AsRef::as_ref)).map(str::to_owned);
    ConfigError::Unknown { place, name, nearest }
}

fn syntax_error(error: &toml::de::Error, text: &str, origin: &str) -> ConfigError {
    let message = match error.message().rsplit_once(", expected ") {
        Some((found, "u64" | "usize")) => {
            format!(
                "{found}, expected a whole number; a size or a time may have a unit, as in \"50MiB\" or \"45s\""
            )
        }
        Some((found, "u32")) => format!("{found}, expected a whole number up to {}", u32::MAX),
        Some((found, "u16")) => format!("{found}, expected a whole number up to {}", u16::MAX),
        _ => error.message().to_owned(),
    };
    ConfigError::Syntax {
        origin: origin.to_owned(),
        line: line_number(text, error.span().map_or(0, |span| span.start)),
        message,
    }
}

/// Names a leftover of copying from a web page, for which a parser's message is misleading.
pub fn cause_in_line(text: &str, at: usize) -> Option<&'static str> {
    match text.lines().nth(line_number(text, at) - 1)?.trim_ascii_start() {
        line if line.starts_with("```") => Some("remove the Markdown fence"),
        line if line.starts_with('/') => Some("a comment begins with # in TOML, and JSON has none"),
        line if line.contains('\u{a0}') => Some("the line has a no-break space"),
        line if line.contains(['“', '”', '‘', '’']) => Some("the line has typographic quotes"),
        _ => None,
    }
}

fn format_location(origin: &str, text: &str, position: usize) -> String {
    format!("{origin}, line {}", line_number(text, position))
}

fn line_number(text: &str, position: usize) -> usize {
    text.as_bytes().iter().take(position).filter(|byte| **byte == b'\n').count() + 1
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::Config;
    use super::*;

    fn parse(text: &str, variables: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        Config::parse(text, "quire.toml", variables)
    }

    fn parse_error(text: &str, variables: &[(&str, &str)]) -> String {
        parse(text, variables).expect_err("not acceptable").to_string()
    }

    #[test]
    fn empty_file_gives_the_defaults() {
        assert_eq!(parse("", &[]).expect("empty is fine"), Config::new("/var/lib/quire"));
    }

    #[test]
    fn a_malformed_number_is_explained_without_its_rust_type() {
        let message = parse_error("[mirror.sources.kafka]\nbytes_per_second = 'fast'\n", &[]);
        assert!(
            message.contains("line 2: invalid type: string \"fast\", expected a whole number; a size"),
            "{message}"
        );
    }

    #[test]
    fn an_unknown_key_names_its_line_and_the_nearest_known_one() {
        let text = "[broker]\nshards = 2\n[network]\nlissten = \"0.0.0.0:1\"\n";
        assert_eq!(
            parse_error(text, &[]),
            "quire.toml, line 4: no option \"network.lissten\"; did you mean \"network.listen\"?"
        );
        let message = parse_error("\n[netwrok]\n", &[]);
        assert_eq!(message, "quire.toml, line 2: no option \"netwrok\"; did you mean \"network\"?");
        assert_eq!(parse_error("[tls]\ncolour = 1\n", &[]), "quire.toml, line 2: no option \"tls.colour\"");
    }

    #[test]
    fn leftovers_of_a_web_page_are_named() {
        assert_eq!(
            parse_error("```toml\n[archive]\n```", &[]),
            "quire.toml, line 1: remove the Markdown fence"
        );
        assert_eq!(
            parse_error("[archive]\nurl =\u{a0}'a'", &[]),
            "quire.toml, line 2: the line has a no-break space"
        );
    }

    #[test]
    fn invalid_value_error_names_the_expected_values() {
        assert!(
            parse_error("[broker]\nshards = \"two\"\n", &[]).starts_with("quire.toml, line 2: invalid type")
        );
        let message = parse_error("[broker]\nshards = 1000\n", &[]);
        assert_eq!(message, "broker.shards = \"1000\": expected 0 to 256");
        assert!(parse_error("[network]\nadvertise = \"host\"\n", &[]).contains("HOST:PORT"));
        assert!(parse_error("[memory]\nproduce_bytes = 5\n", &[]).contains("memory.produce_bytes"));
    }

    #[test]
    fn times_and_sizes_may_have_units() {
        let text = "[cluster]\nsession_ms = \"45 s\"\n[memory]\nproduce_bytes = \"256MiB\"\n[broker]\nshards = \"2\"\n";
        let config = parse(text, &[("QUIRE_BROKER_DRAIN_MS", "1m"), ("QUIRE_TLS_ANONYMOUS", "TRUE")]);
        let config = config.expect("all are unambiguous");
        assert_eq!(config.cluster.session, Duration::from_secs(45));
        assert_eq!((config.memory.produce_bytes, config.broker.shards), (256 << 20, 2));
        assert_eq!((config.broker.drain, config.tls.anonymous), (Duration::from_secs(60), true));
        let message = parse_error("[cluster]\nsession_ms = \"45s\"\nheartbeat_ms = \"soon\"\n", &[]);
        assert!(message.starts_with("quire.toml, line 3: invalid type"), "{message}");
    }

    #[test]
    fn option_with_wrong_unit_suggests_the_converted_value() {
        for given in ["session_seconds = 45", "session_s = 45", "session = \"45s\""] {
            let message = parse_error(&format!("[cluster]\n{given}\n"), &[]);
            assert!(message.ends_with("did you mean \"cluster.session_ms = 45000\"?"), "{message}");
        }
    }

    #[test]
    fn localhost_and_tilde_are_expanded() {
        let listen = parse("[network]\nlisten = \"localhost:1\"\n", &[]).expect("an address").network.listen;
        assert_eq!(listen.to_string(), "127.0.0.1:1");
        assert!(
            parse_error("[network]\nlisten = \"log.example:1\"\n", &[])
                .contains("ADDRESS:PORT of this machine")
        );
        let data =
            parse("[broker]\ndata_dir = \"~/no-such-folder\"\n", &[]).expect("a folder").broker.data_dir;
        let home = std::env::home_dir().expect("tests have a home folder");
        assert_eq!(data, home.join("no-such-folder"));
    }

    #[test]
    fn invalid_certificate_names_are_rejected() {
        for name in ["", "no spaces", "münchen.example", "a..b", "https://a"] {
            assert!(
                parse_error(&format!("[tls]\nnames = [\"{name}\"]\n"), &[]).starts_with("tls.names = "),
                "\"{name}\" is no host"
            );
        }
        assert!(parse_error("[network]\nadvertise = \"a..b:1\"\n", &[]).starts_with("network.advertise = "));
        let names = "[tls]\nnames = [\"log.example\", \"*.log.example\", \"10.0.0.1\", \"fe80::1\"]\n";
        assert_eq!(parse(names, &[]).expect("all can be certified").tls.names.len(), 4);
    }

    #[test]
    fn wildcard_listener_without_a_name_is_nameless() {
        let nameless = |text| parse(text, &[]).expect("all are options").is_nameless();
        assert!(nameless(""), "the defaults listen on every address");
        assert!(!nameless("[network]\nlisten = \"127.0.0.1:9440\"\n"));
        assert!(!nameless("[network]\nadvertise = \"log.example:9440\"\n"));
        assert!(!nameless("[tls]\nnames = [\"log.example\"]\n"));
    }

    #[test]
    fn variables_override_the_file() {
        let config = parse(
            "[network]\nlisten = \"127.0.0.1:1\"\n[tls]\nanonymous = true\n",
            &[
                ("QUIRE_NETWORK_LISTEN", "127.0.0.1:2"),
                ("QUIRE_TLS_NAMES", "a.example, b.example"),
                ("QUIRE_BROKER_DATA_DIR", "/elsewhere"),
                ("QUIRE_PROFILE", "not ours"),
                ("PATH", "not ours either"),
            ],
        )
        .expect("all are options");
        assert_eq!(config.network.listen.port(), 2);
        assert_eq!(config.tls.names, ["a.example", "b.example"]);
        assert!(config.tls.anonymous, "what no variable names stays");
        assert_eq!(config.broker.data_dir, PathBuf::from("/elsewhere"));
    }

    #[test]
    fn deletion_grace_is_configurable() {
        let grace = |text| parse(text, &[]).expect("in range").broker.deletion_grace.as_millis();
        assert_eq!(grace(""), 60_000);
        assert_eq!(grace("[broker]\ndeletion_grace_ms = 0\n"), 0);
    }

    #[test]
    fn a_chosen_deletion_grace_is_the_default_undelete_time() {
        let undelete_ms = |options: &str| {
            parse(&format!("[broker]\n{options}"), &[]).expect("in range").broker.undelete_time.as_millis()
        };
        assert_eq!(undelete_ms(""), 86_400_000);
        assert_eq!(undelete_ms("deletion_grace_ms = 5"), 5);
        assert_eq!(undelete_ms("deletion_grace_ms = 5\nundelete_ms = 0"), 0);
    }

    #[test]
    fn slow_links_lengthen_the_session() {
        for (round_trip, session, expected) in [(75, 300, 300), (150, 1000, 2000), (150, 9000, 9000)] {
            let text = format!(
                "[cluster]\nround_trip_ms_max = {round_trip}\nsession_ms = {session}\nheartbeat_ms = 100"
            );
            assert_eq!(parse(&text, &[]).expect("in range").cluster.session.as_millis(), expected);
        }
    }

    #[test]
    fn replica_lag_and_scrubbing_are_configurable() {
        let parsed = |text| parse(text, &[]).expect("in range");
        assert_eq!(parsed("").cluster.replica_lag.as_millis(), 5_000);
        assert_eq!(parsed("[cluster]\nreplica_lag_ms = 700\n").cluster.replica_lag.as_millis(), 700);
        assert!(parse_error("[cluster]\nreplica_lag_ms = 1\n", &[]).contains("expected 100 to 3600000"));
        let off = parsed("[broker]\nscrub_bytes_per_second = 0\nscrub_interval_ms = 100\n").broker.scrub;
        assert_eq!((off.bytes_per_second, off.interval.as_millis()), (0, 100));
        assert!(
            parse_error("[broker]\nscrub_interval_ms = 0\n", &[]).starts_with("broker.scrub_interval_ms")
        );
    }

    #[test]
    fn a_mistyped_variable_of_ours_is_an_error() {
        assert_eq!(
            parse_error("", &[("QUIRE_NETWORK_LISTN", "x")]),
            "environment: no option \"QUIRE_NETWORK_LISTN\"; did you mean \"QUIRE_NETWORK_LISTEN\"?"
        );
        let message = parse_error("", &[("QUIRE_BROKER_SHARDS", "x")]);
        assert_eq!(message, "environment variable QUIRE_BROKER_SHARDS: expected a whole number");
    }

    #[test]
    fn only_option_variables_must_be_utf8() {
        use std::os::unix::ffi::OsStringExt;
        let no_text = || OsString::from_vec(vec![b'Q', 0xff]);
        let variable = |name: &str, value: OsString| (OsString::from(name), value);
        let others = [
            (no_text(), no_text()),
            variable("PATH", no_text()),
            variable("QUIRE_PROFILE", no_text()),
            variable("QUIRE_TLS_NAMES", "a".into()),
        ];
        let ours = [("QUIRE_TLS_NAMES".to_owned(), "a".to_owned())];
        assert_eq!(config_variables(others).expect("nothing of ours is amiss"), ours);
        let error = config_variables([variable("QUIRE_TLS_NAMES", no_text())]).expect_err("not a name");
        assert_eq!(error.to_string(), "environment variable QUIRE_TLS_NAMES: its value is not UTF-8");
    }

    /// Checks that `config/quire.toml` has every option, with a comment and its default.
    #[test]
    fn the_sample_lists_every_option_with_its_default() {
        let text = include_str!("../../../../config/quire.toml");
        let sample: Table = text.parse().expect("the sample is TOML");
        // The sample has this section as a comment, because a source has no default name.
        let mut options = default_options();
        options.remove("mirror");
        assert_eq!(sample, options, "config/quire.toml and the options differ");
        let lines: Vec<&str> = text.lines().collect();
        for (number, pair) in lines.windows(2).enumerate() {
            let is_option = !pair[1].starts_with(['#', '[']) && pair[1].contains('=');
            assert!(!is_option || pair[0].starts_with('#'), "line {} explains nothing before it", number + 2);
        }
    }
}
