//! The names of imported images. CRI cannot tag an image, so the node keeps them in a file.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use parking_lot::Mutex;

use super::client::io_failure;
use crate::Error;

/// Image IDs by normalized reference. An entry takes precedence over the runtime's own tag.
pub type NameTable = BTreeMap<String, String>;

pub struct ImageNames {
    path: PathBuf,
    writing: Mutex<()>,
}

impl ImageNames {
    pub fn new(path: PathBuf) -> Self {
        Self { path, writing: Mutex::default() }
    }

    pub fn read(&self) -> Result<NameTable, Error> {
        let failed = |error: &dyn std::fmt::Display| io_failure(&format!("read {}", self.path.display()), error);
        match fs::read(&self.path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                failed(&format!(
                    "{error}. Remove that file and repeat `shoal image import`; only the names of imported images are lost"
                ))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(NameTable::new()),
            Err(error) => Err(failed(&error)),
        }
    }

    /// Writes the file only if the table changes.
    pub fn update(&self, change: impl FnOnce(&mut NameTable)) -> Result<(), Error> {
        let _alone = self.writing.lock();
        let before = self.read()?;
        let mut table = before.clone();
        change(&mut table);
        if table == before {
            return Ok(());
        }
        self.write(&table).map_err(|error| io_failure(&format!("write {}", self.path.display()), &error))
    }

    fn write(&self, table: &NameTable) -> io::Result<()> {
        let draft = self.path.with_extension("new");
        let mut file = fs::File::create(&draft)?;
        file.write_all(&serde_json::to_vec(table)?)?;
        file.sync_all()?;
        fs::rename(draft, &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_file_is_named_with_a_remedy_that_works() {
        let root = tempfile::tempdir().unwrap();
        let names = ImageNames::new(root.path().join("names.json"));
        fs::write(&names.path, "{").unwrap();
        let message = names.read().unwrap_err().to_string();
        assert!(message.contains("names.json") && message.contains("Remove that file"), "{message}");
        fs::remove_file(&names.path).unwrap();
        names.update(|table| drop(table.insert("a".into(), "b".into()))).unwrap();
        assert_eq!(names.read().unwrap().len(), 1);
    }
}
