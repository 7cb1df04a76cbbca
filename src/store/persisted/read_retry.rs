//! Retries of table reads that fail for a temporary reason, such as too many open files.
//!
//! The state machine cannot continue without a value, so a read that keeps failing stops the store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::Error;
use shoal_world::disk::{Disk, DiskFile};

/// File descriptors held in reserve. One is closed before each retry, so that the retry can open a file.
const SPARE_DESCRIPTORS: usize = 8;
/// Maximum number of retries of one read. Their pauses add up to about 4 s.
const MAX_RETRIES: u32 = 16;
/// The first retry is immediate; each further one waits this much longer.
const PAUSE_STEP: Duration = Duration::from_millis(32);

/// Retries the reads of one table.
pub struct ReadRetry {
    disk: Arc<dyn Disk>,
    /// The file that the spare descriptors refer to.
    path: PathBuf,
    spare: Mutex<Vec<Box<dyn DiskFile>>>,
}

impl ReadRetry {
    /// Reserves descriptors by opening the existing file at `path`.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        let this = Self { disk, path, spare: Mutex::default() };
        this.refill();
        this
    }

    /// Runs `read`, and repeats it while it fails with [`Error::Disk`]. Blocks.
    pub fn run<T>(&self, mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let mut result = read();
        for retry in 0..MAX_RETRIES {
            if !matches!(result, Err(Error::Disk)) {
                break;
            }
            // A simulated disk runs in virtual time.
            if self.disk.is_system() {
                std::thread::sleep(PAUSE_STEP * retry);
            }
            self.spare.lock().pop();
            result = read();
        }
        self.refill();
        result
    }

    fn refill(&self) {
        let mut spare = self.spare.lock();
        let missing = SPARE_DESCRIPTORS.saturating_sub(spare.len());
        spare.extend(std::iter::from_fn(|| self.disk.open(&self.path, false).ok()).take(missing));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_world::disk::sim::SimDisk;

    #[test]
    fn a_temporary_error_is_retried_with_a_free_descriptor_and_damage_is_not() {
        let disk = SimDisk::new(1).boot();
        disk.create_dir_all("/table".as_ref()).unwrap();
        disk.open("/table/version".as_ref(), true).unwrap();
        let retry = ReadRetry::new(disk, "/table/version".into());
        let is_free = || retry.spare.lock().len() <= SPARE_DESCRIPTORS - 3;
        assert_eq!(retry.run(|| if is_free() { Ok(7) } else { Err(Error::Disk) }), Ok(7));
        assert_eq!(retry.spare.lock().len(), SPARE_DESCRIPTORS);
        for (error, expected_reads) in [(Error::Disk, MAX_RETRIES + 1), (Error::Damaged(String::new()), 1)] {
            let mut reads = 0;
            let result: Result<(), Error> = retry.run(|| {
                reads += 1;
                Err(error.clone())
            });
            assert_eq!((result, reads), (Err(error), expected_reads));
        }
    }
}
