//! Turns the flags of `shoal up` into a validated configuration file and token, without writing anything.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::Parser as _;

use super::document::{ConfigDocument, absolute};
use super::layout::{InstallLayout, read_if_exists};
use super::unit_file;
use crate::arguments::{Arguments, Command};
use crate::failure::Failure;
use crate::settings::{Settings, Sources, TOKEN_VARIABLE, is_setting};
use crate::up::{self, joining};
use shoal_actors::node::remembered::Remembered;
use shoal_actors::settings::{NodeSettings, Secret};

/// Stands in for a configuration file that does not exist, so that the host's file is not read instead.
pub const EMPTY_FILE: &str = "/dev/null";
const TOKEN_FILE: &str = "token_file";
const PUBLIC_KEYS: &str = "upgrade.public_keys";
const HEADER: &str = "# Settings of the Shoal node. `shoal config show` lists all settings and their values.\n";

/// The flags of one `shoal up` command line, with absolute paths.
#[derive(Debug, Default)]
pub struct UpRequest {
    file: Option<PathBuf>,
    settings: Vec<(String, String)>,
    token: Option<String>,
    /// The directory that relative paths refer to.
    base: PathBuf,
}

/// What `shoal install` will write.
pub struct PlannedConfiguration {
    pub text: String,
    pub mode: u32,
    /// The file of `--config` that replaces the installed configuration.
    pub imported: Option<PathBuf>,
    pub token: Option<Secret>,
    pub node: NodeSettings,
}

impl UpRequest {
    /// Parses flags with the parser of `shoal up`.
    pub fn parse(flags: &[String], base: &Path) -> Result<Self, Failure> {
        let words = ["shoal", "up"].into_iter().chain(flags.iter().map(String::as_str));
        let arguments = Arguments::try_parse_from(words).map_err(|error| {
            if !error.use_stderr() {
                error.exit();
            }
            let text = error.to_string();
            Failure::usage(text.trim_start_matches("error: ").trim_end()).context("invalid flags for `shoal up`")
        })?;
        let Command::Up(flags) = arguments.command else { return Ok(Self::default()) };
        if flags.no_controllers {
            return Err(Failure::usage(
                "--no-controllers is only for repairs; stop the service and pass it to `shoal up`",
            ));
        }
        let token = flags.join.token.clone();
        let sources = up::sources(flags)?;
        let settings = sources.flags.iter().map(|(key, value)| (key.clone(), absolute(key, value, base))).collect();
        Ok(Self { file: sources.file.map(|file| base.join(file)), settings, token, base: base.to_owned() })
    }

    /// The flags in the command line of an installed unit. Flags that never started a node are dropped.
    pub fn of_unit(unit: Option<&str>) -> Self {
        Self::parse(&unit.map_or_default(unit_file::up_flags), Path::new("/")).unwrap_or_else(|_| {
            eprintln!("warning: ignoring the flags in the installed unit, because `shoal up` does not accept them");
            Self::default()
        })
    }

    /// The sources that the unit's `shoal up` reads with these flags.
    pub fn sources(&self, layout: &InstallLayout) -> Result<Sources, Failure> {
        let installed = layout.config();
        let file = self.file.clone().filter(|file| *file != installed).or_else(|| match &layout.staging {
            None => None,
            Some(_) if installed.exists() => Some(installed),
            Some(_) => Some(EMPTY_FILE.into()),
        });
        let environment = unit_file::variables(&read_if_exists(&layout.environment())?.unwrap_or_default());
        Ok(Sources { file, environment, flags: self.settings.clone() })
    }

    fn sets_token(&self) -> bool {
        self.token.is_some() || self.settings.iter().any(|(key, _)| key == TOKEN_FILE)
    }

    /// These flags on top of the `earlier` ones.
    fn over(mut self, mut earlier: Self) -> Self {
        if self.sets_token() {
            earlier.token = None;
        }
        if self.file.is_none() {
            self.file = earlier.file;
            self.base = earlier.base;
        }
        earlier.settings.retain(|(key, _)| self.settings.iter().all(|(other, _)| key != other));
        Self { settings: [earlier.settings, self.settings].concat(), token: self.token.or(earlier.token), ..self }
    }
}

/// The node's settings with `flags`. Unlike [`plan`], it does not read the token, whose file may be a pipe.
pub fn node_settings(flags: &[String], unit: Option<&str>, layout: &InstallLayout) -> Result<NodeSettings, Failure> {
    let request = UpRequest::parse(flags, &std::env::current_dir()?)?.over(UpRequest::of_unit(unit));
    Ok(Settings::load(&request.sources(layout)?)?.node)
}

/// Validates `flags` on top of the installed unit and configuration, as `shoal up` would.
pub fn plan(flags: &[String], unit: Option<&str>, layout: &InstallLayout) -> Result<PlannedConfiguration, Failure> {
    let mut request = UpRequest::parse(flags, &std::env::current_dir()?)?;
    request.token = request.token.or_else(|| std::env::var(TOKEN_VARIABLE).ok().filter(|token| !token.is_empty()));
    for (name, _) in up::environment().iter().filter(|(name, _)| is_setting(name)) {
        eprintln!("warning: the service does not inherit {name}; set it with a flag after `--`");
    }
    let is_token_new = request.sets_token();
    let request = request.over(UpRequest::of_unit(unit));
    let sources = request.sources(layout)?;
    let mut settings = Settings::load(&sources)?;
    let token = match request.sets_token().then(|| joining::find(&settings, request.token.clone(), &[])) {
        // A member needs no token, so the file that an older unit names may be gone.
        Some(Err(_)) if !is_token_new && joining::is_member(&settings.node.data) => None,
        found => found.transpose()?.flatten(),
    };
    joining::check(&mut settings, token.as_ref().map(|token| token.reveal().to_owned()), &sources.environment)?;
    check_not_overridden(&request.settings, &sources.environment, layout)?;
    if layout.staging.is_none() {
        check_existing_node(&settings.node, is_token_new, unit, layout)?;
    }

    let installed = layout.config();
    let imported = request.file.clone().filter(|file| file.canonicalize().ok() != installed.canonicalize().ok());
    let (mut document, mode) = match &imported {
        Some(file) => import(file, &request.base)?,
        None => (read(&installed)?, mode_of(&installed)),
    };
    if imported.is_some() {
        keep_public_keys(&mut document, &installed)?;
    }
    for (key, value) in request.settings.iter().filter(|(key, _)| key != TOKEN_FILE) {
        document.set(key, value)?;
    }
    if token.is_some() {
        document.set(TOKEN_FILE, &layout.token().display().to_string())?;
    }
    let header = if imported.is_none() && !installed.exists() { HEADER } else { "" };
    Ok(PlannedConfiguration {
        text: format!("{header}{}", document.text()),
        mode,
        imported,
        token,
        node: settings.node,
    })
}

/// Rejects a name with which the host's node would not start again, and warns of flags that have surprising effects.
fn check_existing_node(
    node: &NodeSettings,
    is_token_new: bool,
    unit: Option<&str>,
    layout: &InstallLayout,
) -> Result<(), Failure> {
    let data = node.data.display();
    crate::leave::refuse_after(&node.data)?;
    if let Some(name) =
        Remembered::load(&node.data).ok().flatten().map(|known| known.name).filter(|name| *name != node.name)
    {
        return Err(Failure::new(format!(
            "{data} belongs to node {name}, and a node cannot be renamed to {}; pass `-- --name {name}`, or remove the \
             node with `shoal leave` and `shoal down --reset` first, which keeps the local volumes",
            node.name
        )));
    }
    if is_token_new && joining::is_member(&node.data) {
        eprintln!(
            "warning: the node in {data} already belongs to a cluster and ignores the token; to join another cluster, \
             first run `shoal down --reset`, which keeps the local volumes and sets the store aside"
        );
    }
    let installed = UpRequest::parse(&unit.map_or_default(unit_file::up_flags), Path::new("/"));
    let before = installed.and_then(|request| Ok(Settings::load(&request.sources(layout)?)?.node.data));
    if let Some(before) = before.ok().filter(|before| *before != node.data && joining::is_member(before)) {
        let before = before.display();
        eprintln!(
            "warning: the data in {before} is not moved, so the service runs another node; `shoal down --data {before}` \
             stops the pods of the previous node"
        );
    }
    Ok(())
}

/// A flag beats drop-in files and variables, but the configuration file that it is written to does not.
fn check_not_overridden(
    flags: &[(String, String)],
    environment: &[(String, String)],
    layout: &InstallLayout,
) -> Result<(), Failure> {
    let mut overrides = Vec::new();
    for file in drop_ins(&layout.config()) {
        overrides.extend(read(&file)?.entries().into_iter().map(|(key, value)| (variable(&key), value, file.clone())));
    }
    overrides.extend(environment.iter().map(|(name, value)| (name.clone(), value.clone(), layout.environment())));
    for (key, value) in flags.iter().filter(|(key, _)| key != TOKEN_FILE) {
        let last = overrides.iter().rfind(|(name, ..)| *name == variable(key));
        if let Some((_, _, file)) = last.filter(|(_, other, _)| other != value) {
            let file = file.display();
            return Err(Failure::new(format!("{file} overrides {key} with another value; change or remove it there")));
        }
    }
    Ok(())
}

/// The file of `--config` with its drop-ins as one document, and the strictest of their modes.
fn import(file: &Path, base: &Path) -> Result<(ConfigDocument, u32), Failure> {
    let mut document = read(file)?;
    let mut mode = mode_of(file);
    for drop_in in drop_ins(file) {
        document.merge(&read(&drop_in)?);
        mode &= mode_of(&drop_in);
    }
    for (key, value) in document.entries() {
        let resolved = absolute(&key, &value, base);
        if resolved != value {
            document.set(&key, &resolved)?;
        }
    }
    Ok((document, mode))
}

/// An imported file that does not mention the keys must not turn off the verification of upgrades.
fn keep_public_keys(imported: &mut ConfigDocument, installed: &Path) -> Result<(), Failure> {
    let keys_of = |document: &ConfigDocument| document.entries().into_iter().find(|(key, _)| key == PUBLIC_KEYS);
    // The import may be the repair of a file that cannot be parsed.
    match read(installed).ok().as_ref().and_then(keys_of) {
        Some((key, value)) if keys_of(imported).is_none() => imported.set(&key, &value),
        _ => Ok(()),
    }
}

fn read(path: &Path) -> Result<ConfigDocument, Failure> {
    let text = read_if_exists(path)?.unwrap_or_default();
    ConfigDocument::parse(&text).map_err(|failure| failure.context(&format!("failed to parse {}", path.display())))
}

/// The drop-in files of a configuration file, in the order in which they apply.
pub fn drop_ins(file: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(file.with_extension("d")).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    files.sort();
    files
}

/// A configuration with registry passwords stays as private as it was.
fn mode_of(file: &Path) -> u32 {
    fs::metadata(file).map_or(0o644, |metadata| metadata.permissions().mode() & 0o664)
}

fn variable(key: &str) -> String {
    format!("SHOAL_{}", key.replace('.', "_").to_uppercase())
}
