//! Searches an object's JSON for a text, and remembers the result for the texts that several controllers look for in
//! every version of every pod.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, Ordering};

use memchr::memmem::{self, Finder};

/// The marks of a PersistentVolumeClaim and of a ResourceClaim.
const FREQUENT: [&str; 3] = ["olumeClaim", "\"resourceClaim", "persistentVolumeClaim"];
/// Finds a part of all of them. Most pods lack it, and need only this search.
static COMMON: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("Claim"));

static FINDERS: LazyLock<[Finder<'static>; FREQUENT.len()]> = LazyLock::new(|| FREQUENT.map(Finder::new));

const UNKNOWN: u8 = 0;
const ABSENT: u8 = 1;
const PRESENT: u8 = 2;

/// The results for one version.
#[derive(Default)]
pub(super) struct Mentions([AtomicU8; FREQUENT.len()]);

impl Mentions {
    /// Whether the JSON contains `text`; false if the JSON is no longer available.
    pub fn contains<J: AsRef<[u8]>>(&self, text: &str, json: impl FnOnce() -> Option<J>) -> bool {
        let Some((_, result)) = FREQUENT.iter().zip(&self.0).find(|(known, _)| **known == text) else {
            return json().is_some_and(|json| memmem::find(json.as_ref(), text.as_bytes()).is_some());
        };
        if result.load(Ordering::Relaxed) == UNKNOWN {
            let json = json().filter(|json| COMMON.find(json.as_ref()).is_some());
            for (finder, result) in FINDERS.iter().zip(&self.0) {
                let is_present = json.as_ref().is_some_and(|json| finder.find(json.as_ref()).is_some());
                result.store(if is_present { PRESENT } else { ABSENT }, Ordering::Relaxed);
            }
        }
        result.load(Ordering::Relaxed) == PRESENT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_texts_are_searched_once() {
        let mentions = Mentions::default();
        let json = || Some(r#"{"persistentVolumeClaim":{}}"#);
        assert_eq!(FREQUENT.map(|text| mentions.contains(text, json)), [true, false, true]);
        assert_eq!(FREQUENT.map(|text| mentions.contains(text, || None::<&str>)), [true, false, true]);
        assert!(FREQUENT.iter().all(|text| COMMON.find(text.as_bytes()).is_some()));
        assert!(mentions.contains("persistent", json) && !mentions.contains("persistent", || None::<&str>));
    }
}
