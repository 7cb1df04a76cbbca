//! Turns the source of a push into an uncompressed archive that can be read at any offset.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal as _, Read, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::archive::Compression;
use super::name;
use crate::failure::Failure;

const MAX_ARCHIVE_BYTES: u64 = 64 << 30;

/// A program on the user's machine that builds and stores images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    Docker,
    Podman,
    Buildah,
}

impl Engine {
    /// The engines on the `PATH`, in the order of preference.
    pub fn installed() -> Vec<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_installed = |engine: &Self| {
            let file = format!("{}{}", engine.program(), std::env::consts::EXE_SUFFIX);
            std::env::split_paths(&path).any(|directory| directory.join(&file).is_file())
        };
        [Self::Docker, Self::Podman, Self::Buildah].into_iter().filter(is_installed).collect()
    }

    pub fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    /// The error has the engine's own message.
    fn run(self, arguments: &[&str], stdout: Stdio) -> Result<(), String> {
        let program = self.program();
        match Command::new(program).args(arguments).stdin(Stdio::null()).stdout(stdout).output() {
            Ok(output) if output.status.success() => Ok(()),
            Ok(output) => Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())),
            Err(error) => Err(format!("{program}: {error}")),
        }
    }

    fn save(self, image: &str) -> io::Result<File> {
        // Both write uncompressed layers, whose digests are the same in each export.
        let arguments: &[&str] = match self {
            Self::Docker | Self::Podman => &["save", "--", image],
            Self::Buildah => &["push", "--quiet", "--", image, "docker-archive:/dev/stdout"],
        };
        // A confined engine, such as the Docker snap, may write to a pipe but not to an inherited file.
        let (mut reader, writer) = io::pipe()?;
        let copying = std::thread::spawn(move || spool(&mut reader));
        let saved = self.run(arguments, writer.into());
        // If the copy fails, the engine only reports a broken pipe.
        let file = copying.join().map_err(|_| io::Error::other("failed to copy the archive"))??;
        saved.map(|()| file).map_err(io::Error::other)
    }
}

/// Where an image comes from.
#[derive(Debug, Clone)]
pub enum PushSource {
    Archive(PathBuf),
    Stdin,
    Local { engine: Engine, image: String },
}

impl PushSource {
    /// A file takes precedence over an image of the same name. A directory does not: projects name images after them.
    pub(super) fn find(argument: &str) -> Result<Self, Failure> {
        if argument == "-" {
            if io::stdin().is_terminal() {
                return Err(Failure::usage("standard input is a terminal; pipe an archive into the command"));
            }
            return Ok(Self::Stdin);
        }
        if Path::new(argument).metadata().is_ok_and(|metadata| !metadata.is_dir()) {
            return Ok(Self::Archive(argument.into()));
        }
        let image = name::with_tag(argument);
        let mut reasons = Vec::new();
        for engine in Engine::installed() {
            match engine.run(&["inspect", "--type", "image", "--", &image], Stdio::null()) {
                Ok(()) => return Ok(Self::Local { engine, image }),
                Err(reason) => reasons.push(reason),
            }
        }
        if reasons.is_empty() {
            reasons.push("docker, podman and buildah are not installed".to_owned());
        }
        Err(Failure::new(format!(
            "{argument} is neither an archive file nor a local image\n  {}",
            reasons.join("\n  ")
        )))
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::Archive(path) => path.display().to_string(),
            Self::Stdin => "standard input".to_owned(),
            Self::Local { engine, image } => format!("{image} from {}", engine.program()),
        }
    }

    /// Blocks. A plain archive file is used in place; all else is copied to a temporary file.
    pub(super) fn open(&self) -> io::Result<File> {
        match self {
            Self::Local { engine, image } => engine.save(&name::with_tag(image)),
            Self::Stdin => spool(&mut io::stdin().lock()),
            Self::Archive(path) => {
                let mut file = File::open(path)?;
                if file.metadata()?.is_file() {
                    if Compression::of(&read_magic(&mut file)?) == Compression::None {
                        return Ok(file);
                    }
                    file.rewind()?;
                }
                spool(&mut file)
            }
        }
    }
}

fn read_magic(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut magic = Vec::new();
    input.take(Compression::MAGIC_BYTES).read_to_end(&mut magic)?;
    Ok(magic)
}

/// The file has no name, so it also disappears if the process is killed.
fn temporary_file() -> io::Result<File> {
    tempfile::tempfile_in(temporary_directory()).map_err(explain_temporary_directory)
}

/// Debian 13 and Fedora keep /tmp in memory, which an unpacked image can exhaust. A container may lack a writable /var/tmp.
fn temporary_directory() -> PathBuf {
    let has_choice = cfg!(target_os = "linux") && std::env::var_os("TMPDIR").is_none();
    if has_choice && tempfile::tempfile_in("/var/tmp").is_ok() { "/var/tmp".into() } else { std::env::temp_dir() }
}

fn explain_temporary_directory(error: io::Error) -> io::Error {
    let directory = temporary_directory();
    io::Error::other(format!("cannot write to {} (TMPDIR selects another directory): {error}", directory.display()))
}

pub(super) fn spool(input: &mut dyn Read) -> io::Result<File> {
    let magic = read_magic(input)?;
    let input = magic.as_slice().chain(input);
    let plain: Box<dyn Read> = match Compression::of(&magic) {
        Compression::None => Box::new(input),
        Compression::Gzip => Box::new(flate2::read::MultiGzDecoder::new(input)),
        #[cfg(any(test, feature = "full"))]
        Compression::Zstd => Box::new(zstd::Decoder::new(input)?),
        #[cfg(not(any(test, feature = "full")))]
        Compression::Zstd => return Err(io::Error::other("it is compressed with zstd; pipe it through `zstd -dc`")),
    };
    let file = temporary_file()?;
    let mut writer = BufWriter::with_capacity(1 << 20, file.try_clone()?);
    let copied = io::copy(&mut plain.take(MAX_ARCHIVE_BYTES), &mut writer);
    match copied.and_then(|bytes| writer.flush().map(|()| bytes)) {
        Ok(MAX_ARCHIVE_BYTES) => Err(io::Error::other(format!("it exceeds {} GiB", MAX_ARCHIVE_BYTES >> 30))),
        Ok(_) => Ok(file),
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(explain_temporary_directory(error)),
        Err(error) => Err(io::Error::other(format!("the archive is truncated or damaged ({error})"))),
    }
}
