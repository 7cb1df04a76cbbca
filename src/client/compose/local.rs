//! Reads a project, and the files that it mounts, from the user's machine.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use serde_json::Value;

use super::flags::ComposeFlags;
use crate::client::warnings;
use crate::failure::Failure;
use shoal_compose::load::LoadOptions;
use shoal_compose::project::{Diagnostic, Project};
use shoal_compose::translate::{
    LocalContent, LocalFile, MAX_LOCAL_BYTES, MAX_LOCAL_FILES, ProjectFacts, Translation, local_paths,
};
use shoal_document::pointer::at;

const MAX_STDIN_BYTES: usize = 16 << 20;
/// Files and subdirectories of one mounted directory. This also ends a cycle of symbolic links.
const MAX_ENTRIES: usize = 4 * MAX_LOCAL_FILES;

/// Loads the project and prints its warnings. `services` must exist, and their profiles are enabled.
pub fn load(flags: &ComposeFlags, services: &[String]) -> Result<Project, Failure> {
    let reads_stdin = flags.files.iter().any(|file| file.as_os_str() == "-");
    let environment =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let project = shoal_compose::load::load(&LoadOptions {
        current_directory: std::env::current_dir()?,
        files: flags.files.clone(),
        stdin: if reads_stdin { read_up_to(&mut io::stdin(), MAX_STDIN_BYTES)? } else { Vec::new() },
        project_directory: flags.project_directory.clone(),
        project_name: flags.project_name.clone(),
        env_files: flags.env_files.clone(),
        profiles: flags.profiles.clone(),
        services: services.to_vec(),
        environment: environment.collect(),
    })?;
    print_warnings(&project.warnings);
    Ok(project)
}

/// Returns the project's name, and the project if it was loaded. As in Docker Compose, `-p` alone needs no file.
pub fn identify(flags: &ComposeFlags, services: &[String]) -> Result<(String, Option<Project>), Failure> {
    match &flags.project_name {
        Some(name) if flags.files.is_empty() => Ok((name.clone(), None)),
        _ => load(flags, services).map(|project| (project.name.clone(), Some(project))),
    }
}

/// Collects the inputs of the translation that need no cluster.
pub fn read_facts(project: &Project, namespace: &str) -> ProjectFacts {
    let mut facts = ProjectFacts { namespace: namespace.to_owned(), ..ProjectFacts::default() };
    for path in local_paths(project) {
        let content = read_content(Path::new(&path));
        facts.files.insert(path, content);
    }
    facts
}

/// Fails with all errors of the translation, if it has any.
pub fn into_objects(translation: Translation) -> Result<Vec<Value>, Failure> {
    let errors: Vec<_> = translation.errors.iter().map(ToString::to_string).collect();
    if errors.is_empty() { Ok(translation.objects) } else { Err(Failure::new(errors.join("\n"))) }
}

pub fn print_warnings(diagnostics: &[Diagnostic]) {
    diagnostics.iter().for_each(|diagnostic| warnings::print(&diagnostic.to_string()));
}

/// The definition of a service; null if there is none.
pub fn service<'a>(project: &'a Project, name: &str) -> &'a Value {
    at(&project.model, &format!("/services/{name}"))
}

/// The entries of the mapping at a JSON pointer.
pub fn entries<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    at(value, pointer).as_object().into_iter().flatten()
}

fn read_content(path: &Path) -> LocalContent {
    let content = match fs::canonicalize(path) {
        Ok(path) if path.is_dir() => read_directory(&path).map(LocalContent::Directory),
        Ok(path) => read_file(&path, MAX_LOCAL_BYTES).map(LocalContent::File),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(LocalContent::Missing),
        Err(error) => Err(error),
    };
    content.unwrap_or_else(|error| match error.kind() {
        ErrorKind::FileTooLarge => LocalContent::TooLarge,
        _ => LocalContent::Unreadable(error.to_string()),
    })
}

/// `root` must be canonical.
fn read_directory(root: &Path) -> io::Result<BTreeMap<String, LocalFile>> {
    let mut files = BTreeMap::new();
    let mut pending = vec![(root.to_owned(), String::new())];
    let mut bytes_left = MAX_LOCAL_BYTES;
    let mut visited = 0;
    while let Some((directory, prefix)) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
            // A bind mount does not expose the target of such a link, so it must not be uploaded.
            let path = fs::canonicalize(entry.path()).ok().filter(|path| path.starts_with(root));
            let path = path.ok_or_else(|| io::Error::other(format!("{name} does not resolve inside the directory")))?;
            if path.is_dir() {
                pending.push((path, format!("{name}/")));
            } else {
                let file = read_file(&path, bytes_left)?;
                bytes_left -= file.bytes.len();
                files.insert(name, file);
            }
            visited += 1;
            if visited > MAX_ENTRIES || files.len() > MAX_LOCAL_FILES {
                return Err(ErrorKind::FileTooLarge.into());
            }
        }
    }
    Ok(files)
}

fn read_file(path: &Path, max_bytes: usize) -> io::Result<LocalFile> {
    let metadata = fs::metadata(path)?;
    // Opening a FIFO would block.
    if !metadata.is_file() {
        return Err(io::Error::other(format!("{} is not a regular file", path.display())));
    }
    let bytes = read_up_to(&mut fs::File::open(path)?, max_bytes)?;
    #[cfg(unix)]
    let executable = std::os::unix::fs::MetadataExt::mode(&metadata) & 0o111 != 0;
    #[cfg(not(unix))]
    let executable = bytes.starts_with(b"#!");
    Ok(LocalFile { bytes, executable })
}

fn read_up_to(reader: &mut dyn Read, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Read::take(reader, max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes { Err(ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn compose_reads_mounted_directories_within_limits() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for name in ["small/sub", "large", "cycle", "escape"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        fs::write(path("small/sub/a"), "a").unwrap();
        fs::write(path("large/a"), vec![0; MAX_LOCAL_BYTES]).unwrap();
        fs::write(path("large/b"), "b").unwrap();
        symlink("sub/a", path("small/link")).unwrap();
        symlink(".", path("cycle/link")).unwrap();
        symlink("../large/b", path("escape/link")).unwrap();

        let LocalContent::Directory(files) = read_content(&path("small")) else { panic!("not a directory") };
        assert_eq!(files.keys().collect::<Vec<_>>(), ["link", "sub/a"]);
        assert!(matches!(read_content(&path("large/a")), LocalContent::File(_)));
        assert!(matches!(read_content(&path("large")), LocalContent::TooLarge));
        assert!(matches!(read_content(&path("cycle")), LocalContent::TooLarge));
        assert!(matches!(read_content(&path("escape")), LocalContent::Unreadable(_)));
        assert!(matches!(read_content(&path("absent")), LocalContent::Missing));
    }
}
