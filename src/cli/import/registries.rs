//! Copies k3s' `registries.yaml` and its TLS files to `/etc/shoal` if they are on this machine. No file is overwritten.

use shoal_import::objects::ImportContext;
use shoal_import::registries::{K3S_FILE, SHOAL_FILE, relocate, source_path};
use shoal_import::report::ImportReport;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

/// Maximum size of one file. A system's whole CA bundle has about 200 KiB.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The files to create. `registries.yaml` is last, so a node never reads it without its TLS files.
#[derive(Default)]
pub struct RegistriesCopy {
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl RegistriesCopy {
    /// Reads the files, and reports the copy or the manual steps. Writes nothing.
    pub fn prepare(context: &ImportContext<'_>, report: &mut ImportReport) -> Self {
        let Some(path) = source_path(context.source) else { return Self::default() };
        // After the import of one namespace k3s stays in use, and a copy would hide later changes to its file.
        if path != K3S_FILE || context.options.namespace.is_some() || !Path::new(K3S_FILE).exists() {
            report.note(format!("If the k3s nodes have a registry configuration, {}.", manual_steps(path)));
            return Self::default();
        }
        match Self::read(Path::new("/")) {
            Ok(copy) => {
                report.note(format!(
                    "{K3S_FILE} is copied to {SHOAL_FILE} on this machine. Other Shoal nodes need that file and the TLS \
                     files that it names before the import."
                ));
                copy
            }
            Err(problem) => {
                report.note(format!("The registry configuration is not copied: {problem}; {}.", manual_steps(path)));
                Self::default()
            }
        }
    }

    /// Creates the files, readable only by their owner. The error includes the manual steps.
    pub fn write(&self) -> Result<(), String> {
        for (path, content) in &self.files {
            create_file(path, content)
                .map_err(|error| format!("failed to create {}: {error}; {}", path.display(), manual_steps(K3S_FILE)))?;
        }
        Ok(())
    }

    /// Plans the copy in the file system at `root`.
    fn read(root: &Path) -> Result<Self, String> {
        let locate = |path: &str| root.join(path.trim_start_matches('/'));
        let original =
            String::from_utf8(read_file(&locate(K3S_FILE))?).map_err(|_| format!("{K3S_FILE} is not UTF-8"))?;
        let relocated = relocate(&original).map_err(|problem| format!("{K3S_FILE}: {problem}"))?;
        let mut copy = Self::default();
        for (old, new) in &relocated.tls_files {
            copy.add(locate(new), read_file(&locate(old))?)?;
        }
        copy.add(locate(SHOAL_FILE), relocated.content.into_bytes())?;
        Ok(copy)
    }

    fn add(&mut self, path: PathBuf, content: Vec<u8>) -> Result<(), String> {
        let existing = match self.files.iter().find(|(other, _)| *other == path) {
            Some((_, planned)) => planned.clone(),
            None if path.symlink_metadata().is_ok() => read_file(&path)?,
            None => {
                self.files.push((path, content));
                return Ok(());
            }
        };
        if existing == content { Ok(()) } else { Err(format!("{} exists with other content", path.display())) }
    }
}

fn manual_steps(path: &str) -> String {
    format!(
        "copy the entries of {path} to {SHOAL_FILE} on every Shoal node, with the TLS files that they name. Keep those \
         outside /etc/rancher/k3s and /var/lib/rancher/k3s, which k3s-uninstall.sh deletes"
    )
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    let read = fs::metadata(path).and_then(|metadata| {
        if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
            return Err(io::Error::other("not a regular file of at most 4 MiB"));
        }
        File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut content)
    });
    read.map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    Ok(content)
}

fn create_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory)?;
    let mut draft = tempfile::NamedTempFile::new_in(directory)?;
    draft.write_all(content)?;
    draft.as_file().sync_all()?;
    draft.persist_noclobber(path)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn registries_copy_is_private_repeatable_and_never_overwrites() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let content = "configs: {a.test: {tls: {cert_file: /etc/rancher/k3s/a.pem, key_file: /etc/rancher/k3s/a.pem}}}";
        create_file(&root.join("etc/rancher/k3s/registries.yaml"), content.as_bytes()).unwrap();
        assert!(RegistriesCopy::read(root).is_err_and(|problem| problem.contains("a.pem")));

        fs::write(root.join("etc/rancher/k3s/a.pem"), "key").unwrap();
        let copy = RegistriesCopy::read(root).unwrap();
        assert!(!root.join("etc/shoal").exists());
        copy.write().unwrap();
        let key = root.join("etc/shoal/registry-tls/a.pem");
        assert_eq!(fs::read_to_string(&key).unwrap(), "key");
        assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
        let file = root.join("etc/shoal/registries.yaml");
        assert_eq!(fs::read_to_string(&file).unwrap(), content.replace("rancher/k3s", "shoal/registry-tls"));
        assert!(RegistriesCopy::read(root).unwrap().files.is_empty());

        fs::write(&file, "mirrors: {}").unwrap();
        fs::remove_file(&key).unwrap();
        assert!(RegistriesCopy::read(root).is_err_and(|problem| problem.contains("other content")));
        assert!(copy.write().is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), "mirrors: {}");
    }
}
