//! Who may use images that are on the node: one that was fetched with credentials is for pods that have these, or that the registry
//! gives it to. Images that nobody has fetched, but an administrator brought, are for all, and so are those that need no credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Credentials that are remembered of one image; with more, pods ask the registry again.
const MAX_KEYS: usize = 64;

/// What is known, in a file.
pub struct ImageAccess {
    /// `None`: only in memory.
    file: Option<PathBuf>,
    known: Mutex<BTreeMap<String, Access>>,
}

/// How an image came here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Access {
    /// It was given without credentials.
    anyone: bool,
    /// Digests of credentials that it was given for.
    keys: BTreeSet<String>,
}

impl ImageAccess {
    /// Reads what an earlier process wrote to `file`.
    pub fn open(file: Option<PathBuf>) -> Self {
        let text = file.as_ref().and_then(|file| std::fs::read(file).ok()).unwrap_or_default();
        Self { file, known: Mutex::new(serde_json::from_slice(&text).unwrap_or_default()) }
    }

    /// Whether whoever has the credentials with this digest (empty: none) may use the image without asking its registry.
    pub fn allows(&self, image: &str, key: &str) -> bool {
        self.known.lock().get(image).is_none_or(|access| access.anyone || access.keys.contains(key))
    }

    /// Whether the image was pulled or imported.
    pub fn has_record(&self, image: &str) -> bool {
        self.known.lock().contains_key(image)
    }

    /// The image was given for these credentials. Forgets images that are not among `here`.
    pub fn note(&self, image: &str, key: &str, here: &BTreeSet<String>) {
        let mut known = self.known.lock();
        let before = known.clone();
        known.retain(|known, _| known == image || here.contains(known));
        let access = known.entry(image.to_owned()).or_default();
        if key.is_empty() {
            access.anyone = true;
        } else if access.keys.len() < MAX_KEYS {
            access.keys.insert(key.to_owned());
        }
        if *known != before
            && let Err(error) = self.save(&known)
        {
            tracing::warn!(%error, "failed to record the pull credentials of an image; pods will authenticate with its registry again");
        }
    }

    fn save(&self, known: &BTreeMap<String, Access>) -> std::io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let draft = file.with_extension("new");
        std::fs::write(&draft, serde_json::to_vec(known)?)?;
        std::fs::rename(draft, file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_for_those_it_was_given_to() {
        let dir = tempfile::tempdir().unwrap();
        let file = Some(dir.path().join("images.json"));
        let access = ImageAccess::open(file.clone());
        assert!(access.allows("brought", "") && access.allows("brought", "a"));
        let here = BTreeSet::from(["open".to_owned(), "private".to_owned()]);
        access.note("open", "", &here);
        access.note("private", "a", &here);
        for access in [access, ImageAccess::open(file)] {
            assert!(access.allows("open", "") && access.allows("open", "b"));
            assert!(access.allows("private", "a") && !access.allows("private", "b") && !access.allows("private", ""));
        }
    }
}
