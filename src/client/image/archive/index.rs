//! Random access to the files of a tar archive, without unpacking it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use parking_lot::Mutex;

/// Bounds the number of entries, and the long names that the tar reader keeps in memory.
const MAX_HEADER_BYTES: usize = 16 << 20;
const CHUNK_BYTES: u64 = 256 << 10;

/// A range of the archive's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    offset: u64,
    pub size: u64,
}

impl Extent {
    pub fn prefix(self, size: u64) -> Self {
        Self { size: self.size.min(size), ..self }
    }

    pub fn chunks(self) -> impl Iterator<Item = Self> {
        let chunk = move |start| Self { offset: self.offset + start, size: self.size - start }.prefix(CHUNK_BYTES);
        (0..self.size).step_by(CHUNK_BYTES as usize).map(chunk)
    }
}

pub struct TarIndex {
    file: Mutex<File>,
    files: BTreeMap<String, Extent>,
    /// Docker stores a repeated layer as a link.
    links: BTreeMap<String, String>,
}

impl TarIndex {
    pub fn new(mut file: File) -> io::Result<Self> {
        file.rewind()?;
        let length = file.metadata()?.len();
        if length == 0 {
            return Err(io::Error::other("the archive is empty"));
        }
        // The tar reader's messages quote the binary data.
        let damaged = || io::Error::other("the file is truncated or is not a tar archive; copy or export it again");
        let (mut files, mut links) = (BTreeMap::new(), BTreeMap::new());
        for entry in tar::Archive::new(HeaderReader { file: &file, read_bytes: 0 }).entries_with_seek()? {
            let entry = entry.map_err(|error| if error.kind() == io::ErrorKind::Other { damaged() } else { error })?;
            let extent = Extent { offset: entry.raw_file_position(), size: entry.size() };
            if extent.offset.saturating_add(extent.size) > length {
                return Err(damaged());
            }
            let path = normalize(&String::from_utf8_lossy(&entry.path_bytes()));
            let target = String::from_utf8_lossy(&entry.link_name_bytes().unwrap_or_default()).into_owned();
            match entry.header().entry_type() {
                tar::EntryType::Regular => _ = files.insert(path, extent),
                tar::EntryType::Link => _ = links.insert(path, normalize(&target)),
                tar::EntryType::Symlink => _ = links.insert(path.clone(), normalize(&format!("{path}/../{target}"))),
                _ => {}
            }
        }
        Ok(Self { file: Mutex::new(file), files, links })
    }

    pub fn find(&self, name: &str) -> io::Result<Extent> {
        let name = normalize(name);
        let extent = self.files.get(self.links.get(&name).unwrap_or(&name)).copied();
        extent.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{name} is missing from the archive")))
    }

    pub fn read(&self, extent: Extent) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; extent.size as usize];
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(extent.offset))?;
        file.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

fn normalize(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// The tar reader seeks past the contents of files, so all that it reads is headers.
struct HeaderReader<'a> {
    file: &'a File,
    read_bytes: usize,
}

impl Read for HeaderReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read_bytes > MAX_HEADER_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it has too many files to be an image archive"));
        }
        self.file.read(buffer).inspect(|count| self.read_bytes += count)
    }
}

impl Seek for HeaderReader<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
