//! Byte counters of running pulls and imports, for `shoal image`.
//!
//! Counters are found by name, because a pull may have been started by a pod before a command joins it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::reference::normalize;
pub use shoal_node::image::TransferProgress;

/// Bounded by the running transfers: entries without a holder are dropped at each lookup.
static COUNTERS: Mutex<BTreeMap<String, Weak<TransferCounter>>> = Mutex::new(BTreeMap::new());

/// The counter of one transfer. It exists while the transfer or an observer holds it.
#[derive(Debug, Default)]
pub struct TransferCounter {
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

struct CountingReader<R> {
    inner: R,
    counter: Arc<TransferCounter>,
}

impl TransferCounter {
    /// The counter of the pull of an image.
    pub fn of_pull(reference: &str) -> Arc<Self> {
        Self::named(normalize(reference).unwrap_or_else(|_| reference.to_owned()))
    }

    /// The counter of the import of an archive.
    pub fn of_import(archive: &Path) -> Arc<Self> {
        Self::named(archive.display().to_string())
    }

    fn named(name: String) -> Arc<Self> {
        let mut counters = COUNTERS.lock();
        counters.retain(|_, counter| counter.strong_count() > 0);
        let counter = counters.get(&name).and_then(Weak::upgrade).unwrap_or_default();
        counters.insert(name, Arc::downgrade(&counter));
        counter
    }

    /// Adds to the expected bytes.
    pub fn expect_bytes(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Adds to the transferred bytes.
    pub fn advance(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The current values.
    pub fn read(&self) -> TransferProgress {
        TransferProgress {
            done_bytes: self.done_bytes.load(Ordering::Relaxed),
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
        }
    }
}

/// Opens an archive, and counts what is read from it in [`TransferCounter::of_import`].
pub(super) fn open_counted(archive: &Path) -> io::Result<impl Read + use<>> {
    let (inner, counter) = (std::fs::File::open(archive)?, TransferCounter::of_import(archive));
    counter.expect_bytes(inner.metadata()?.len());
    Ok(CountingReader { inner, counter })
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect(|count| self.counter.advance(*count as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_observer_sees_the_bytes_read_until_it_drops_the_counter() {
        let archive = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(archive.path(), [0; 10]).unwrap();
        let observer = TransferCounter::of_import(archive.path());
        open_counted(archive.path()).unwrap().read_exact(&mut [0; 4]).unwrap();
        assert_eq!(observer.read(), TransferProgress { done_bytes: 4, total_bytes: 10 });
        drop(observer);
        assert_eq!(TransferCounter::of_import(archive.path()).read(), TransferProgress::default());
    }
}
