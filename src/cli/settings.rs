//! The settings of a node, in layers: defaults, files, environment, flags, and then the cluster's values.
//!
//! - `table` has a row for each setting, and `parse`, `log_filter`, `oidc` and `registries` read values.
//! - `defaults` and `blank` hold the lowest layer, `file` reads TOML, and `cluster` applies the highest layer.
//! - `network` checks addresses and ranges against each other.
//! - `reference` generates the documentation.

mod blank;
mod cluster;
mod defaults;
mod file;
pub mod log_filter;
mod lookup;
mod network;
mod oidc;
mod parse;
pub mod reference;
mod registries;
mod row;
mod table;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

pub use cluster::{TableSchema, check as check_cluster};
pub use lookup::{check_value, data_directory, files, is_setting, keys, scope_of};
use lookup::{find, flag_name};
use oidc::OidcLists;
pub use parse::{duration, size};
pub use row::SettingScope;
use row::{Setting, SettingReader, Value};
use shoal_actors::settings::{LocalValue, NodeSettings};
pub use table::nearest;

use super::started;
pub use shoal_model::well_known::SYSTEM_DATA;

/// An alias of `SHOAL_LOG_FILTER`.
const LOG_ALIAS: &str = "SHOAL_LOG";
/// Read where it exists and `--config` does not name another.
const SYSTEM_FILE: &str = "/etc/shoal/config.toml";
/// The bridge and the table of the node with the default data directory; others have names made from theirs.
pub const DEFAULT_NAMES: (&str, &str) = ("shoal0", "shoal");
/// Variables that begin like settings and are none.
const OTHER_VARIABLES: &[&str] = &["SHOAL_MUTANT", "SHOAL_TEST_", "SHOAL_KUBECONFIG", "SHOAL_SERVICE_", "SHOAL_PORT"];
/// The variable that a token is read from; no setting, so that it is never written down with them.
pub const TOKEN_VARIABLE: &str = "SHOAL_TOKEN";

/// Everything `shoal up` is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The node's part.
    pub node: NodeSettings,
    /// How to log.
    pub log: LogSettings,
    /// File that a joining node's token stands in.
    pub token_file: Option<PathBuf>,
    addresses: Vec<IpAddr>,
    oidc: OidcLists,
    /// The keys that a file, a variable or a flag has set.
    explicit: Vec<&'static str>,
}

/// How to log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    /// Directives of `tracing_subscriber::EnvFilter`.
    pub filter: String,
    /// Form of a line.
    pub format: LogFormat,
}

/// Form of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Text, coloured on a terminal.
    Auto,
    /// Plain text.
    Text,
    /// One JSON object each.
    Json,
}

/// What the layers above the defaults are read from.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// `--config`.
    pub file: Option<PathBuf>,
    /// The process's environment.
    pub environment: Vec<(String, String)>,
    /// Key of a setting and its value, from a flag.
    pub flags: Vec<(String, String)>,
}

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A line of a file.
    Line(PathBuf, usize),
    /// A variable of the environment.
    Variable(String),
    /// A flag.
    Flag(String),
    /// Put together from several.
    Derived,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Variable(name) => write!(f, "environment variable {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
            Self::Derived => f.write_str("settings"),
        }
    }
}

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("failed to read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// A file is not TOML, or settings do not fit together.
    #[error("{origin}: {reason}")]
    Syntax {
        /// Where.
        origin: Origin,
        /// What is wrong.
        reason: String,
    },
    /// There is no such setting.
    #[error("{origin}: there is no setting {key:?}{}", suggestion.as_ref().map_or_else(|| "; `shoal config show` lists all settings".to_string(), |name| format!("; did you mean {name:?}?")))]
    Unknown {
        /// Where.
        origin: Origin,
        /// The name that is not known.
        key: String,
        /// A known name that is near.
        suggestion: Option<String>,
    },
    /// The value does not fit.
    #[error("{origin}: {key} takes {expected}, not {value:?}")]
    Value {
        /// Where.
        origin: Origin,
        /// The setting.
        key: String,
        /// What it takes.
        expected: String,
        /// What it was given.
        value: String,
    },
}

impl Error {
    /// The message without its origin.
    fn reason(&self) -> String {
        let message = self.to_string();
        message.strip_prefix(&format!("{}: ", Origin::Derived)).unwrap_or(&message).to_owned()
    }
}

impl Settings {
    /// Puts the layers together.
    ///
    /// # Errors
    /// Where a file cannot be read, a setting is unknown or a value does not fit.
    pub fn load(sources: &Sources) -> Result<Self, Error> {
        let mut settings = Self::layered(sources)?;
        settings.derive()?;
        Ok(settings)
    }

    /// The keys that a file, a variable or a flag sets.
    pub fn explicit_keys(sources: &Sources) -> Result<Vec<&'static str>, Error> {
        Ok(Self::layered(sources)?.explicit)
    }

    /// The settings without any explicit value. Nothing is derived.
    pub(crate) fn defaults() -> Result<Self, Error> {
        let mut settings = Self::blank();
        for entry in defaults::entries() {
            settings.parse(&entry.key, &entry.value, &Origin::Line("config/default.toml".into(), entry.line))?;
        }
        settings.explicit.clear();
        // Only an explicit `control.replace_after` applies to standbys.
        settings.node.control.replace_standby_after = shoal_plan::cluster::roles::REPLACE_STANDBY_AFTER;
        Ok(settings)
    }

    /// The settings with the explicit values that a node has recorded. It reads no configuration file, and skips values
    /// that this release does not accept.
    ///
    /// # Errors
    /// If the values conflict.
    pub fn recorded(values: BTreeMap<String, LocalValue>) -> Result<Self, Error> {
        let mut settings = Self::defaults()?;
        for (key, local) in &values {
            let _ = settings.parse(key, &Value::One(local.value.clone()), &Origin::Derived);
        }
        settings.node.local.values = values;
        settings.derive()?;
        Ok(settings)
    }

    fn layered(sources: &Sources) -> Result<Self, Error> {
        let mut settings = Self::defaults()?;
        for path in files(sources.file.as_deref())? {
            let text =
                shoal_world::text_file::read(&path).map_err(|source| Error::Read { path: path.clone(), source })?;
            settings.apply_text(&text, &path)?;
        }
        settings.apply_environment(&sources.environment)?;
        for (key, value) in &sources.flags {
            settings.apply(key, &Value::One(value.clone()), &Origin::Flag(flag_name(key)))?;
        }
        Ok(settings)
    }

    fn apply_text(&mut self, text: &str, path: &Path) -> Result<(), Error> {
        let origin = |line| Origin::Line(path.to_path_buf(), line);
        let entries = file::read(text)
            .map_err(|malformed| Error::Syntax { origin: origin(malformed.line), reason: malformed.reason })?;
        entries.iter().try_for_each(|entry| match entry.path.split_first() {
            Some((section, path)) if section == "registries" && path.len() > 1 => {
                registries::apply(&mut self.node.registries, path, &entry.value)
                    .map_err(|reason| Error::Syntax { origin: origin(entry.line), reason })?;
                let (key, value) = registries::shown(path, &entry.value);
                self.record(key, value, &origin(entry.line));
                Ok(())
            }
            _ => self.apply(&entry.key, &entry.value, &origin(entry.line)),
        })
    }

    fn apply_environment(&mut self, environment: &[(String, String)]) -> Result<(), Error> {
        // The alias comes first, so that the variable of the setting overrides it.
        let (aliases, others): (Vec<_>, Vec<_>) = environment.iter().partition(|(name, _)| name == LOG_ALIAS);
        for (name, value) in aliases {
            self.apply("log.filter", &Value::One(value.clone()), &Origin::Variable(name.clone()))?;
        }
        for (name, value) in others {
            let other = OTHER_VARIABLES.iter().any(|other| name.starts_with(other));
            if other || name == TOKEN_VARIABLE || !name.starts_with("SHOAL_") {
                continue;
            }
            let origin = Origin::Variable(name.clone());
            let Some(setting) = table::all().find(|setting| setting.variable() == *name) else {
                let suggestion = table::nearest(name, table::all().map(Setting::variable));
                return Err(Error::Unknown { origin, key: name.clone(), suggestion });
            };
            self.apply(setting.key, &Value::One(value.clone()), &origin)?;
        }
        Ok(())
    }

    /// Parses one of the node's own values and records its origin.
    fn apply(&mut self, key: &str, value: &Value, origin: &Origin) -> Result<(), Error> {
        self.parse(key, value, origin)?;
        self.record(key.to_owned(), value.text(), origin);
        Ok(())
    }

    fn record(&mut self, key: String, value: String, origin: &Origin) {
        let (source, origin) = match origin {
            Origin::Line(path, line) => {
                ("file", format!("{}:{line}", std::path::absolute(path).as_deref().unwrap_or(path).display()))
            }
            Origin::Variable(name) => ("environment", name.clone()),
            Origin::Flag(name) => ("flag", name.clone()),
            Origin::Derived => return,
        };
        self.node.local.values.insert(key, LocalValue { value, source: source.to_owned(), origin });
    }

    fn parse(&mut self, key: &str, value: &Value, origin: &Origin) -> Result<(), Error> {
        let setting = find(key, origin)?;
        self.explicit.push(setting.key);
        let outcome = match (&setting.reader, value) {
            (SettingReader::One(read), Value::One(text)) => read(self, text),
            (SettingReader::Many(read), Value::Many(items)) => read(self, items),
            (SettingReader::Many(read), Value::One(text)) => read(self, &Value::items(text)),
            (SettingReader::One(_), Value::Many(_)) => Err("a single value".into()),
        };
        outcome.map_err(|expected| Error::Value {
            origin: origin.clone(),
            key: key.into(),
            expected,
            value: value.text(),
        })
    }

    /// Names that no other node of this machine has, unless somebody gave it the same.
    fn name_network(&mut self) {
        let data = &self.node.data;
        let (bridge, table) = started::names(data).unwrap_or_else(|| {
            if data == Path::new(SYSTEM_DATA) {
                return (DEFAULT_NAMES.0.into(), DEFAULT_NAMES.1.into());
            }
            let number = crc32fast::hash(data.as_os_str().as_encoded_bytes());
            (format!("sh{number:08x}"), format!("shoal_{number:08x}"))
        });
        let network = &mut self.node.network;
        if network.bridge.is_empty() {
            network.bridge = bridge;
        }
        if network.nft_table.is_empty() {
            network.nft_table = table;
        }
    }

    /// Fills in what is left empty, and checks what two settings must agree on.
    fn derive(&mut self) -> Result<(), Error> {
        if self.node.data.is_relative() {
            self.node.data = std::path::absolute(&self.node.data)
                .map_err(|source| Error::Read { path: self.node.data.clone(), source })?;
        }
        if self.node.run.as_os_str().is_empty() {
            self.node.run = run_directory(&self.node.data);
        }
        self.name_network();
        if self.node.name.is_empty() {
            self.node.name = host_name();
        }
        (self.node.address, self.node.other_address) = network::addresses(&self.addresses, self.node.listen);
        if self.node.mesh.advertise.is_empty() {
            self.node.mesh.advertise = vec![SocketAddr::new(self.node.address, self.node.listen.port())];
        }
        self.derive_shared()?;
        let explicit = std::mem::take(&mut self.explicit);
        registries::check(&self.node.registries).map_err(|reason| Error::Syntax { origin: Origin::Derived, reason })?;
        network::check(&self.node, &explicit)
    }

    /// Derives the cluster settings that depend on others.
    fn derive_shared(&mut self) -> Result<(), Error> {
        let is_explicit = |key| self.explicit.contains(&key);
        if is_explicit("control.default_toleration") && !is_explicit("control.eviction_toleration") {
            self.node.control.eviction_toleration = self.node.control.default_toleration;
        }
        self.node.oidc = self.oidc.issuers()?;
        Ok(())
    }
}

/// Where a node with this data directory keeps what lives only while the machine is up.
pub fn run_directory(data: &Path) -> PathBuf {
    if data == Path::new(SYSTEM_DATA) { PathBuf::from("/run/shoal") } else { data.join("run") }
}

fn host_name() -> String {
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    parse::dns_name(&name.to_lowercase()).unwrap_or_else(|_| "node".into())
}

#[cfg(test)]
mod tests;
