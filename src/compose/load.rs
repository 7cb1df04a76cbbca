//! Loads a project as the [Compose specification](https://compose-spec.io) and its implementation compose-go do.
//!
//! 1. `reader` parses each file into a `node` tree and substitutes variables (`interpolate`, `dotenv`).
//! 2. `canonical` checks the tree against the `schema`, and rewrites `short` syntax, `units` and `paths`.
//! 3. `merge` combines it with included files, extended services and earlier files.
//! 4. `normalize` adds the implied values, and `validate` checks the references.

mod canonical;
pub mod dotenv;
pub mod interpolate;
mod merge;
mod node;
mod normalize;
mod paths;
mod reader;
mod schema;
mod short;
#[cfg(test)]
mod tests;
mod units;
mod validate;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use self::interpolate::Variables;
use self::node::ComposeNode;
use self::paths::Scope;
use self::reader::ProjectReader;
use crate::project::{Diagnostic, Project, SourceLine};

/// In order of preference.
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_NAMES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// The flags and the environment of a command. A flag takes precedence over its `COMPOSE_*` variable.
#[derive(Debug, Clone, Default)]
pub struct LoadOptions {
    /// An absolute path.
    pub current_directory: PathBuf,
    /// If empty, the files are searched in the directory and its parents.
    pub files: Vec<PathBuf>,
    /// The content of the file `-`.
    pub stdin: Vec<u8>,
    pub project_directory: Option<PathBuf>,
    pub project_name: Option<String>,
    /// Replace `.env`.
    pub env_files: Vec<PathBuf>,
    /// `*` activates all profiles.
    pub profiles: Vec<String>,
    /// Services that must exist, and whose profiles are activated.
    pub services: Vec<String>,
    pub environment: BTreeMap<String, String>,
}

/// Finds and loads the files of a project.
pub fn load(options: &LoadOptions) -> Result<Project, Diagnostic> {
    load_with_stdin_name(options, "standard input")
}

/// Loads a text as if it were `compose.yaml` in a directory, with an empty process environment.
pub fn load_text(text: &str, directory: &Path) -> Result<Project, Diagnostic> {
    let options = LoadOptions {
        current_directory: directory.into(),
        files: vec!["-".into()],
        stdin: text.into(),
        ..LoadOptions::default()
    };
    load_with_stdin_name(&options, "compose.yaml")
}

fn load_with_stdin_name(options: &LoadOptions, stdin_name: &str) -> Result<Project, Diagnostic> {
    let mut reader = ProjectReader::new(&options.current_directory);
    let mut variables = options.environment.clone();
    // `.env` can set COMPOSE_FILE, which can lead to another directory with its own `.env`.
    let start = project_directory(options, &options.files);
    read_variables(&mut reader, options, &start, &mut variables)?;
    let files = find_files(&mut reader, options, &start, &variables)?;
    let directory = project_directory(options, &files);
    if directory != start {
        read_variables(&mut reader, options, &directory, &mut variables)?;
    }

    let mut documents = Vec::new();
    for file in &files {
        documents.extend(if is_stdin(file) {
            reader.parse(&options.stdin, &SourceLine { file: stdin_name.into(), line: 0 })?
        } else {
            reader.read_documents(file, &SourceLine::default())?
        });
    }
    let name = project_name(&mut reader, options, &documents, Scope { directory: &directory, variables: &variables })?;
    variables.insert("COMPOSE_PROJECT_NAME".into(), name.clone());
    let scope = Scope { directory: &directory, variables: &variables };
    let mut root = merge::merge_documents(&mut reader, documents, scope, &[])?;
    if let Some(version) = root.remove("version") {
        reader.warnings.insert(version.source.diagnostic("version: the key is obsolete and has no effect"));
    }

    let disabled_services = apply_profiles(&mut root, options, &variables)?;
    normalize::read_service_files(&mut reader, &mut root, &variables)?;
    normalize::add_defaults(&mut root, &name);
    validate::check(&root, &disabled_services)?;
    normalize::remove_unused(&mut root);
    canonical::omit_empty(&mut root, &schema::PROJECT);
    variables.append(&mut reader.included_variables);
    Ok(Project {
        name,
        directory,
        files,
        model: root.to_json(),
        disabled_services,
        environment: variables,
        warnings: reader.warnings.union(&reader.unset_variables).cloned().collect(),
        unset_variables: reader.unset_variables.into_iter().collect(),
        relative_binds: reader.relative_binds,
        sources: root.to_sources(),
    })
}

fn project_directory(options: &LoadOptions, files: &[PathBuf]) -> PathBuf {
    let of_first_file = files.iter().find(|file| !is_stdin(file)).and_then(|file| file.parent());
    let directory = options.project_directory.as_deref().or(of_first_file);
    paths::join(&options.current_directory, directory.unwrap_or(Path::new("")))
}

fn read_variables(
    reader: &mut ProjectReader,
    options: &LoadOptions,
    directory: &Path,
    variables: &mut Variables,
) -> Result<(), Diagnostic> {
    let mut files = options.env_files.clone();
    if files.is_empty() {
        files.extend(split_variable(&options.environment, "COMPOSE_ENV_FILES", ",").map(PathBuf::from));
    }
    let disable = options.environment.get("COMPOSE_DISABLE_ENV_FILE");
    if files.is_empty() && !disable.is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true")) {
        files.extend(paths::default_env_file(directory));
    }
    reader.add_variables(&files, &SourceLine::default(), variables)
}

fn find_files(
    reader: &mut ProjectReader,
    options: &LoadOptions,
    start: &Path,
    variables: &Variables,
) -> Result<Vec<PathBuf>, Diagnostic> {
    let mut files = options.files.clone();
    if files.is_empty() {
        let separator = non_empty(variables, "COMPOSE_PATH_SEPARATOR").unwrap_or(if cfg!(windows) { ";" } else { ":" });
        files.extend(split_variable(variables, "COMPOSE_FILE", separator).map(PathBuf::from));
    }
    for file in files.iter_mut().filter(|file| !is_stdin(file)) {
        *file = paths::join(&options.current_directory, file);
    }
    if !files.is_empty() {
        return Ok(files);
    }
    let has_file = |directory: &&Path| FILE_NAMES.iter().any(|name| directory.join(name).is_file());
    let Some(directory) = start.ancestors().find(has_file) else {
        let message = format!("found no compose.yaml in {} or its parents; name a file with -f", start.display());
        return Err(SourceLine::default().diagnostic(message));
    };
    for names in [FILE_NAMES, OVERRIDE_NAMES] {
        let mut found = names.into_iter().filter(|name| directory.join(name).is_file());
        let Some(preferred) = found.next() else { continue };
        files.push(directory.join(preferred));
        for name in found {
            let source = reader.source_of(&directory.join(name));
            reader.warnings.insert(source.diagnostic(format!("the file is ignored, because {preferred} exists")));
        }
    }
    Ok(files)
}

fn project_name(
    reader: &mut ProjectReader,
    options: &LoadOptions,
    documents: &[ComposeNode],
    scope: Scope<'_>,
) -> Result<String, Diagnostic> {
    let explicit = options.project_name.as_deref().or(non_empty(scope.variables, "COMPOSE_PROJECT_NAME"));
    let mut declared = documents.iter().rev().find_map(|document| document.get("name")).cloned().unwrap_or_default();
    reader.interpolate(&mut declared, scope.variables)?;
    let folder = scope.directory.file_name().unwrap_or_default().to_string_lossy();
    let declared = declared.scalar_text().filter(|name| !name.is_empty());
    let written = explicit.or(declared.as_deref()).unwrap_or(&folder);

    let mut name = written.to_lowercase();
    name.retain(|character| character.is_ascii_alphanumeric() || matches!(character, '-' | '_'));
    let name = name.trim_start_matches(['-', '_']);
    if name.is_empty() || explicit.is_some_and(|explicit| explicit != name) {
        return Err(SourceLine::default().diagnostic(format!(
            "invalid project name {written:?}; pass -p with lowercase letters, digits, `-` and `_`, starting with a \
             letter or digit"
        )));
    }
    Ok(name.into())
}

/// Removes the services without an active profile, and returns their names.
fn apply_profiles(
    root: &mut ComposeNode,
    options: &LoadOptions,
    variables: &Variables,
) -> Result<Vec<String>, Diagnostic> {
    let mut active: Vec<&str> = options.profiles.iter().map(String::as_str).collect();
    if active.is_empty() {
        active.extend(split_variable(variables, "COMPOSE_PROFILES", ","));
    }
    let services = root.mapping("services");
    for name in &options.services {
        let service =
            services.get(name).ok_or_else(|| services.source.diagnostic(format!("no such service: {name}")))?;
        active.extend(service.at("profiles").items().iter().map(ComposeNode::text));
    }
    let mut disabled = Vec::new();
    for (name, service) in services.entries() {
        let profiles = service.at("profiles").items();
        let is_active = active.contains(&"*") || profiles.iter().any(|profile| active.contains(&profile.text()));
        if !profiles.is_empty() && !is_active {
            disabled.push(name.clone());
        }
    }
    for name in &disabled {
        services.remove(name);
    }
    Ok(disabled)
}

fn split_variable<'a>(variables: &'a Variables, name: &str, separator: &'a str) -> impl Iterator<Item = &'a str> {
    non_empty(variables, name).unwrap_or_default().split(separator).map(str::trim).filter(|item| !item.is_empty())
}

fn non_empty<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
}

fn is_stdin(file: &Path) -> bool {
    file.as_os_str() == "-"
}
