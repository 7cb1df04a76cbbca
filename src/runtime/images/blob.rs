//! The bytes of a layer archive: a file, or pieces that are joined while they are read.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use super::digest::{Digest, Digesting};

/// A layer archive that can be read any number of times.
#[derive(Clone)]
pub enum Blob {
    File(PathBuf),
    /// An archive that is never written to disk.
    Pieces(Arc<[BlobPiece]>),
}

/// A part of a [`Blob`].
pub enum BlobPiece {
    Bytes(Vec<u8>),
    /// The first `size` bytes of a file. It stays open, so a replacement of the file does not change the blob.
    File {
        file: File,
        size: u64,
    },
}

struct PieceReader {
    pieces: Arc<[BlobPiece]>,
    index: usize,
    offset: u64,
}

impl Blob {
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(match self {
            Self::File(path) => Box::new(File::open(path)?),
            Self::Pieces(pieces) => Box::new(PieceReader { pieces: Arc::clone(pieces), index: 0, offset: 0 }),
        })
    }

    pub fn size(&self) -> io::Result<u64> {
        match self {
            Self::File(path) => Ok(fs::metadata(path)?.len()),
            Self::Pieces(pieces) => Ok(pieces.iter().map(BlobPiece::size).sum()),
        }
    }

    /// Reads the whole blob.
    pub fn digest(&self) -> io::Result<Digest> {
        let mut digesting = Digesting::new(self.open()?);
        io::copy(&mut digesting, &mut io::sink())?;
        Ok(digesting.finish().1)
    }

    /// The OCI media type, by the first bytes.
    pub fn media_type(&self) -> io::Result<&'static str> {
        let mut magic = Vec::new();
        self.open()?.take(4).read_to_end(&mut magic)?;
        Ok(match magic.as_slice() {
            [0x1f, 0x8b, ..] => "application/vnd.oci.image.layer.v1.tar+gzip",
            [0x28, 0xb5, 0x2f, 0xfd] => "application/vnd.oci.image.layer.v1.tar+zstd",
            _ => "application/vnd.oci.image.layer.v1.tar",
        })
    }
}

impl BlobPiece {
    fn size(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File { size, .. } => *size,
        }
    }

    /// Fills `buffer`, which must end within the piece.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self {
            Self::Bytes(bytes) => bytes.get(offset as usize..).unwrap_or_default().read_exact(buffer),
            Self::File { file, .. } => file.read_exact_at(buffer, offset),
        }
    }
}

impl Read for PieceReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(piece) = self.pieces.get(self.index) {
            let left = piece.size() - self.offset;
            if left > 0 {
                let length = left.min(buffer.len() as u64);
                piece.read_exact_at(buffer.split_at_mut(length as usize).0, self.offset)?;
                self.offset += length;
                return Ok(length as usize);
            }
            self.index += 1;
            self.offset = 0;
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn blob(size: u64) -> Blob {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"cdefg").unwrap();
        let bytes = |text: &str| BlobPiece::Bytes(text.into());
        Blob::Pieces([bytes("ab"), bytes(""), BlobPiece::File { file, size }, bytes("z")].into())
    }

    #[test]
    fn pieces_are_read_as_one_blob_each_time() {
        let blob = blob(3);
        assert_eq!(io::read_to_string(blob.open().unwrap()).unwrap(), "abcdez");
        assert_eq!((blob.size().unwrap(), blob.digest().unwrap()), (6, Digest::of(b"abcdez")));
    }

    #[test]
    fn a_truncated_file_fails_the_read() {
        assert_eq!(blob(6).digest().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
