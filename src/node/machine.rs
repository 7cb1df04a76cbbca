//! The free disk space, memory and process IDs of a machine, as the runtime reports them.

/// Percent of the machine's processes and threads that must be free.
const LEAST_PROCESSES: u128 = 5;

/// A file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Its size.
    pub bytes: u64,
    /// Bytes that can still be written.
    pub free_bytes: u64,
    /// Files that fit; 0 where the file system has no such bound.
    pub files: u64,
    /// Files that can still be made.
    pub free_files: u64,
}

impl DiskSpace {
    /// What there is less of than `percent` of all, as kubelet calls it; what is of unknown size has room.
    pub fn lacks(&self, percent: u64) -> Option<&'static str> {
        let low = |free: u64, all: u64| u128::from(free) * 100 < u128::from(all) * u128::from(percent);
        match () {
            () if low(self.free_bytes, self.bytes) => Some("ephemeral-storage"),
            () if low(self.free_files, self.files) => Some("inodes"),
            () => None,
        }
    }
}

/// Memory and processes that a machine still has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MachineRoom {
    /// Bytes that programs can have without others being swapped out or ended.
    pub free_memory: u64,
    /// Processes and threads that can still be made, of so many in all.
    pub free_processes: (u64, u64),
}

impl MachineRoom {
    /// Whether so few processes can be made that the node itself may soon not get one.
    pub fn lacks_processes(&self) -> bool {
        let (free, all) = self.free_processes;
        u128::from(free) * 100 < u128::from(all) * LEAST_PROCESSES
    }
}
