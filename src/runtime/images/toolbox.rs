//! The built-in image, packed from the running binary: the program, the libraries that it is linked with, and its names.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use serde_json::json;

use super::archive::ImageParts;
use super::blob::{Blob, BlobPiece};
use super::configuration::{Configuration, architecture};
use super::digest::LayerId;
use crate::{ContainerRuntime, Error};
use shoal_world::task::spawn_blocking;

/// Its name.
pub const NAME: &str = "shoal.local/toolbox:latest";
/// Where the program is in it.
const PROGRAM: &str = "bin/shoal";
/// The user that it has beside root.
const NONROOT: u32 = 65_532;
const TAR_BLOCK_BYTES: u64 = 512;

/// A layer archive that refers to its large files instead of copying them.
struct LayerBuilder {
    pieces: Vec<BlobPiece>,
    /// The bytes after the last piece.
    tail: tar::Builder<Vec<u8>>,
}

/// Packs the image where the runtime has none that was made of this binary, and takes it in. `scratch` is a directory of
/// the caller's, where a note says what was packed; `programs` are the names that the binary answers to (`sh`, ...).
pub async fn ensure(
    runtime: &dyn ContainerRuntime,
    binary: &Path,
    programs: &[&str],
    scratch: &Path,
) -> Result<(), Error> {
    let failed = |error: io::Error| Error::System(format!("cannot pack the image {NAME}: {error}"));
    let note = scratch.join("toolbox.note");
    let made_of = identity(binary).map_err(failed)?;
    if let Some(image) = runtime.image(NAME).await?
        && fs::read_to_string(&note).is_ok_and(|seen| seen == format!("{made_of} {}", image.id))
    {
        return Ok(());
    }
    // Earlier releases left these behind if they were interrupted.
    for name in ["toolbox.tar", "toolbox.layer"] {
        let _ = fs::remove_file(scratch.join(name));
    }
    let binary = binary.to_owned();
    let programs: Vec<String> = programs.iter().map(|name| (*name).to_owned()).collect();
    let packed = spawn_blocking(move || pack(&binary, &programs)).await;
    let parts = packed.map_err(|error| Error::System(error.to_string()))?.map_err(failed)?;
    let image = runtime.import_parts(parts).await?;
    fs::write(note, format!("{made_of} {}", image.id)).map_err(failed)
}

/// Changes whenever the binary does.
fn identity(binary: &Path) -> io::Result<String> {
    let found = fs::metadata(binary)?;
    Ok(format!("{}:{}:{}:{}:{}", found.dev(), found.ino(), found.size(), found.mtime(), found.mtime_nsec()))
}

/// Describes the image. It reads the binary for its digest, and writes nothing.
pub fn pack(binary: &Path, programs: &[String]) -> io::Result<ImageParts> {
    let layer = layer(binary, programs)?;
    let diff_id = layer.digest()?;
    let config = json!({
        "architecture": architecture(), "os": "linux",
        "config": {
            "Entrypoint": ["/bin/shoal", "toolbox"],
            "Env": [format!("PATH={}", crate::oci::defaults::PATH)],
            "WorkingDir": "/",
        },
        "rootfs": { "type": "layers", "diff_ids": [diff_id] },
    });
    let config = config.to_string().into_bytes();
    let configuration = Configuration::read(&config).map_err(io::Error::other)?;
    Ok(ImageParts { references: vec![NAME.to_owned()], config, configuration, layers: vec![(LayerId(diff_id), layer)] })
}

fn layer(binary: &Path, programs: &[String]) -> io::Result<Blob> {
    let mut layer = LayerBuilder { pieces: Vec::new(), tail: tar::Builder::new(Vec::new()) };
    for (name, mode) in
        [("bin", 0o755), ("etc", 0o755), ("proc", 0o755), ("sys", 0o755), ("dev", 0o755), ("root", 0o700)]
    {
        directory(&mut layer.tail, name, mode, 0)?;
    }
    directory(&mut layer.tail, "tmp", 0o1777, 0)?;
    directory(&mut layer.tail, "home", 0o755, 0)?;
    directory(&mut layer.tail, "home/nonroot", 0o700, NONROOT)?;
    let passwd =
        format!("root:x:0:0:root:/root:/bin/sh\nnonroot:x:{NONROOT}:{NONROOT}:nonroot:/home/nonroot:/bin/sh\n");
    put(&mut layer.tail, "etc/passwd", 0o644, passwd.as_bytes())?;
    put(&mut layer.tail, "etc/group", 0o644, format!("root:x:0:\nnonroot:x:{NONROOT}:\n").as_bytes())?;
    put(&mut layer.tail, "etc/nsswitch.conf", 0o644, b"hosts: files dns\n")?;
    program(&mut layer, binary)?;
    for name in programs {
        let mut header = header(0o777, 0);
        header.set_entry_type(tar::EntryType::Symlink);
        layer.tail.append_link(&mut header, format!("bin/{name}"), "shoal")?;
    }
    for (library, path) in library_paths(binary)? {
        let name = path.strip_prefix("/").unwrap_or(&path).to_owned();
        let file = File::open(&library)?;
        let size = file.metadata()?.len();
        layer.append_file(&name.to_string_lossy(), file, size)?;
    }
    layer.pieces.push(BlobPiece::Bytes(layer.tail.into_inner()?));
    Ok(Blob::Pieces(layer.pieces.into()))
}

impl LayerBuilder {
    /// Appends the first `size` bytes of `file` as an executable.
    fn append_file(&mut self, name: &str, file: File, size: u64) -> io::Result<()> {
        self.tail.append_data(&mut header(0o755, size), name, io::empty())?;
        let padding = vec![0; (size.next_multiple_of(TAR_BLOCK_BYTES) - size) as usize];
        let before = std::mem::replace(self.tail.get_mut(), padding);
        self.pieces.extend([BlobPiece::Bytes(before), BlobPiece::File { file, size }]);
        Ok(())
    }
}

/// The shared libraries and the loader that this process runs with, by the paths that the loader looks for: where a file
/// is a link's target, the link's name counts (`/lib64/ld-linux-x86-64.so.2`).
pub fn libraries(binary: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    if let Some(loader) = interpreter(binary)? {
        found.insert(loader);
    }
    let maps = fs::read_to_string("/proc/self/maps")?;
    let paths = maps.lines().filter_map(|line| line.split_whitespace().nth(5)).filter(|path| path.contains(".so"));
    found.extend(paths.map(PathBuf::from));
    Ok(found)
}

/// Each of [`libraries`] with its path in a container, which has no `ld.so.cache`. A library that the host finds only
/// through that cache, such as one in `/opt`, is also put beside the C library.
pub fn library_paths(binary: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let libraries = libraries(binary)?;
    let libc = libraries.iter().find(|library| library.ends_with("libc.so.6"));
    let mut paths = Vec::new();
    for library in &libraries {
        let beside_libc = libc.zip(library.file_name()).map(|(libc, name)| libc.with_file_name(name));
        paths.push((library.clone(), library.clone()));
        paths.extend(beside_libc.filter(|path| !libraries.contains(path)).map(|path| (library.clone(), path)));
    }
    Ok(paths)
}

/// A program header of an ELF file (`elf(5)`).
struct Segment {
    kind: u64,
    offset: u64,
    bytes: u64,
}

/// None where it is no ELF file of 64 bits.
fn segments(file: &File) -> io::Result<Vec<Segment>> {
    let mut head = [0u8; 64];
    file.read_exact_at(&mut head, 0)?;
    let number = |bytes: &[u8], at: usize, length: usize| {
        let part = bytes.get(at..at + length).unwrap_or_default();
        part.iter().rev().fold(0u64, |value, byte| value << 8 | u64::from(*byte))
    };
    if !head.starts_with(b"\x7fELF\x02") {
        return Ok(Vec::new());
    }
    let (table, size, count) = (number(&head, 32, 8), number(&head, 54, 2), number(&head, 56, 2));
    let read = |index| {
        let mut entry = [0u8; 56];
        file.read_exact_at(&mut entry, table + index * size)?;
        Ok(Segment { kind: number(&entry, 0, 4), offset: number(&entry, 8, 8), bytes: number(&entry, 32, 8) })
    };
    (0..count).map(read).collect()
}

/// The loader that an ELF file asks for; `None` for a static one.
pub fn interpreter(binary: &Path) -> io::Result<Option<PathBuf>> {
    const PT_INTERP: u64 = 3;
    let file = File::open(binary)?;
    let Some(segment) = segments(&file)?.into_iter().find(|one| one.kind == PT_INTERP) else { return Ok(None) };
    let mut path = vec![0; segment.bytes.min(4096) as usize];
    file.read_exact_at(&mut path, segment.offset)?;
    Ok(Some(String::from_utf8_lossy(&path).trim_end_matches('\0').into()))
}

/// The binary as far as the kernel loads it: symbols and debugging information follow, and may be most of it.
fn program(layer: &mut LayerBuilder, binary: &Path) -> io::Result<()> {
    let file = File::open(binary)?;
    let size = loaded_bytes(&file)?;
    layer.append_file(PROGRAM, file, size)
}

/// The length of the part of an ELF file that is needed to run it.
pub fn loaded_bytes(file: &File) -> io::Result<u64> {
    let loaded = segments(file)?.iter().map(|one| one.offset.saturating_add(one.bytes)).max();
    Ok(loaded.unwrap_or(u64::MAX).min(file.metadata()?.len()))
}

fn header(mode: u32, size: u64) -> tar::Header {
    // The same binary makes the same image: no times, no owners of the machine that packs it.
    let mut header = tar::Header::new_gnu();
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

fn directory<W: Write>(archive: &mut tar::Builder<W>, name: &str, mode: u32, owner: u32) -> io::Result<()> {
    let mut header = header(mode, 0);
    header.set_entry_type(tar::EntryType::Directory);
    header.set_uid(owner.into());
    header.set_gid(owner.into());
    archive.append_data(&mut header, format!("{name}/"), io::empty())
}

fn put<W: Write>(archive: &mut tar::Builder<W>, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
    archive.append_data(&mut header(mode, bytes.len() as u64), name, bytes)
}
