//! Directories held open: every step goes from a descriptor to a path below it, and the kernel refuses one that a link
//! would lead elsewhere. For whatever containers can write to.

mod usage;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2, readlinkat, renameat};
use nix::sys::stat::{Mode, fchmod, mkdirat};
use nix::unistd::{Gid, UnlinkatFlags, fchown, symlinkat, unlinkat};

pub use usage::disk_usage;

/// Times that a directory is emptied before it is given up: somebody fills it again.
const PASSES: usize = 16;
/// Tries of a path with links that is being changed meanwhile (`EAGAIN` of `openat2`).
const RESOLVE_TRIES: usize = 64;

/// Who may do what with a file or directory that is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    /// Permission bits, whatever the process's umask is.
    pub mode: u32,
    /// Its group; that of the directory or process where `None`.
    pub group: Option<u32>,
}

/// Directories that wait to be emptied, by the numbers that they go by.
#[derive(Default)]
struct Parked {
    waiting: Vec<u64>,
    next: u64,
}

/// An open directory.
#[derive(Debug)]
pub struct Directory {
    fd: OwnedFd,
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Directory {
    /// Opens a directory by a path that only the node can change.
    pub fn open(path: &Path) -> io::Result<Self> {
        let how = OpenHow::new().flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC);
        Ok(Self { fd: openat2(AT_FDCWD, path, how)? })
    }

    /// The directory at `path` below this one; links are refused.
    pub fn enter(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self { fd: self.open_below(path.as_ref(), OFlag::O_RDONLY | OFlag::O_DIRECTORY)? })
    }

    /// Makes the directory `name`, or takes the one that is there, and gives it `access`.
    pub fn make(&self, name: impl AsRef<Path>, access: Access) -> io::Result<Self> {
        match mkdirat(self, name.as_ref(), Mode::from_bits_truncate(0o700)) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let made = self.enter(name)?;
        give(&made, access)?;
        Ok(made)
    }

    /// Makes a new file with all its content.
    pub fn create(&self, name: impl AsRef<Path>, bytes: &[u8], access: Access) -> io::Result<()> {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
        let mut file = File::from(self.open_below(name.as_ref(), flags)?);
        file.write_all(bytes)?;
        give(&file, access)
    }

    /// The first `most` bytes of a regular file; `None` where there is none.
    pub fn read(&self, name: impl AsRef<Path>, most: u64) -> io::Result<Option<Vec<u8>>> {
        let file = match self.regular_file(name, OFlag::O_RDONLY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let mut bytes = Vec::new();
        file.take(most).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    /// Opens a regular file, without waiting for anybody who holds it; a pipe or device is refused.
    pub fn regular_file(&self, name: impl AsRef<Path>, flags: OFlag) -> io::Result<File> {
        let file = File::from(self.open_below(name.as_ref(), flags | OFlag::O_NONBLOCK)?);
        let regular = file.metadata()?.is_file();
        if regular { Ok(file) } else { Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")) }
    }

    /// Makes a symbolic link `name` to `target`.
    pub fn link(&self, name: impl AsRef<Path>, target: impl AsRef<Path>) -> io::Result<()> {
        Ok(symlinkat(target.as_ref(), self, name.as_ref())?)
    }

    /// Where the symbolic link `name` leads; `None` where there is none.
    pub fn target(&self, name: impl AsRef<Path>) -> Option<PathBuf> {
        readlinkat(self, name.as_ref()).ok().map(PathBuf::from)
    }

    /// Gives what is called `from` the name `to` in the directory `into`, in place of what had that name.
    pub fn rename(&self, from: impl AsRef<Path>, into: &Self, to: impl AsRef<Path>) -> io::Result<()> {
        Ok(renameat(self, from.as_ref(), into, to.as_ref())?)
    }

    /// Removes a file or link; one that is not there is fine.
    pub fn unlink(&self, name: impl AsRef<Path>) -> io::Result<()> {
        match unlinkat(self, name.as_ref(), UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Names of everything in here.
    pub fn names(&self) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        self.each(|name| {
            names.push(name);
            Ok(())
        })?;
        Ok(names)
    }

    /// What is at `path`, through links as long as they stay in this directory. A descriptor for mounting, not for reading.
    pub fn resolve(&self, path: &Path) -> io::Result<OwnedFd> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        let mut tries = 0;
        loop {
            match openat2(self, path, how) {
                Err(Errno::EAGAIN) if tries < RESOLVE_TRIES => tries += 1,
                Err(Errno::EXDEV) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path escapes its base directory"));
                }
                other => return Ok(other?),
            }
        }
    }

    /// Makes the directories of `path` that are missing, each as [`Directory::make`] does; the others stay as they are.
    /// Links are followed as [`Directory::resolve`] does.
    pub fn make_all(&self, path: &Path, access: Access) -> io::Result<()> {
        let mut at = PathBuf::new();
        for part in path.components() {
            let Component::Normal(part) = part else {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path escapes its base directory"));
            };
            let above = if at.as_os_str().is_empty() { self.resolve(Path::new("."))? } else { self.resolve(&at)? };
            at.push(part);
            match self.resolve(&at) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => drop(Self { fd: above }.make(part, access)?),
                other => drop(other?),
            }
        }
        Ok(())
    }

    /// Removes what is called `name`, with everything in it; nothing is fine, too. Neither the stack nor the open files
    /// grow with the depth of a tree, which containers choose: a directory that holds something is moved up into `name`
    /// before it is emptied. Takes no room, so that a full disk can be cleared.
    pub fn remove(&self, name: impl AsRef<Path>) -> io::Result<()> {
        let name = name.as_ref();
        for _ in 0..PASSES {
            if self.take(name)? {
                return Ok(());
            }
            let top = self.enter(name)?;
            let mut parked = Parked::default();
            for inner in top.names()? {
                top.dismantle(&inner, &top, &mut parked)?;
            }
            while let Some(number) = parked.waiting.pop() {
                top.empty(&number.to_string(), &mut parked)?;
            }
        }
        Err(Errno::ENOTEMPTY.into())
    }

    fn empty(&self, name: &str, parked: &mut Parked) -> io::Result<()> {
        for _ in 0..PASSES {
            if self.take(Path::new(name))? {
                return Ok(());
            }
            let directory = self.enter(name)?;
            directory.each(|inner| directory.dismantle(&inner, self, parked))?;
        }
        Err(Errno::ENOTEMPTY.into())
    }

    /// Removes `name` where it holds nothing; else moves it to `top`, under a number that is noted.
    fn dismantle(&self, name: &OsStr, top: &Self, parked: &mut Parked) -> io::Result<()> {
        if self.take(Path::new(name))? {
            return Ok(());
        }
        loop {
            let number = parked.next;
            parked.next += 1;
            match renameat(self, name, top, number.to_string().as_str()) {
                Ok(()) => {
                    parked.waiting.push(number);
                    return Ok(());
                }
                // Somebody else's name.
                Err(Errno::EEXIST | Errno::ENOTEMPTY | Errno::ENOTDIR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Removes a file, a link or an empty directory; false where a directory holds something.
    fn take(&self, name: &Path) -> io::Result<bool> {
        match unlinkat(self, name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => return Ok(true),
            Err(Errno::EISDIR) => {}
            Err(error) => return Err(error.into()),
        }
        match unlinkat(self, name, UnlinkatFlags::RemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => Ok(true),
            Err(Errno::ENOTEMPTY) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn each(&self, mut job: impl FnMut(OsString) -> io::Result<()>) -> io::Result<()> {
        let mut directory =
            Dir::openat(self, ".", OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        for entry in directory.iter() {
            let name = entry?.file_name().to_bytes().to_vec();
            if name != b"." && name != b".." {
                job(OsString::from_vec(name))?;
            }
        }
        Ok(())
    }

    fn open_below(&self, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
        // The kernel takes a mode only where a file may be made; it is given its own afterwards.
        let mode = if flags.contains(OFlag::O_CREAT) { Mode::S_IRUSR | Mode::S_IWUSR } else { Mode::empty() };
        let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW).mode(mode).resolve(
            ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_MAGICLINKS,
        );
        Ok(openat2(self, path, how)?)
    }
}

/// Removes the directory at `path`, which only the node can change, with everything in it; nothing is fine, too.
pub fn remove(path: &Path) -> io::Result<()> {
    let (Some(above), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path has no parent directory"));
    };
    match Directory::open(above) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        above => above?.remove(name),
    }
}

/// The group first: changing it takes bits away.
fn give(what: &impl AsFd, access: Access) -> io::Result<()> {
    if let Some(group) = access.group {
        fchown(what, None, Some(Gid::from_raw(group)))?;
    }
    Ok(fchmod(what, Mode::from_bits_truncate(access.mode))?)
}

#[cfg(test)]
mod tests;
