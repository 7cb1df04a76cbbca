//! Searches an object's JSON for a text, and remembers the result for the texts that several controllers look for in
//! every version of every pod.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, Ordering};

use memchr::memmem::{self, Finder};

/// The marks of a PersistentVolumeClaim and of a ResourceClaim.
const FREQUENT: [&str; 2] = ["olumeClaim", "\"resourceClaim"];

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
        let frequent = FREQUENT.iter().zip(&self.0).zip(FINDERS.iter()).find(|((known, _), _)| **known == text);
        let Some(((_, result), finder)) = frequent else {
            return json().is_some_and(|json| memmem::find(json.as_ref(), text.as_bytes()).is_some());
        };
        match result.load(Ordering::Relaxed) {
            UNKNOWN => {
                let is_present = json().is_some_and(|json| finder.find(json.as_ref()).is_some());
                result.store(if is_present { PRESENT } else { ABSENT }, Ordering::Relaxed);
                is_present
            }
            known => known == PRESENT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_texts_are_searched_once() {
        let mentions = Mentions::default();
        let json = || Some(r#"{"persistentVolumeClaim":{}}"#);
        assert_eq!(FREQUENT.map(|text| mentions.contains(text, json)), [true, false]);
        assert_eq!(FREQUENT.map(|text| mentions.contains(text, || None::<&str>)), [true, false]);
        assert!(mentions.contains("persistent", json) && !mentions.contains("persistent", || None::<&str>));
    }
}
