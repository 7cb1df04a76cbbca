//! The files of an installation: on the host, or below the directory of `--units`.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::failure::Failure;

/// The name of the systemd unit.
pub const UNIT: &str = "shoal.service";
/// The binary of the `.deb` and `.rpm` packages.
pub const PACKAGED_BINARY: &str = "/usr/bin/shoal";
const PACKAGED_UNITS: [&str; 2] = ["/usr/lib/systemd/system/shoal.service", "/lib/systemd/system/shoal.service"];

/// The paths that `shoal install` writes and `shoal uninstall` removes.
#[derive(Debug, Clone)]
pub struct InstallLayout {
    /// The directory of `--units`; `None` for an installation on the host.
    pub staging: Option<PathBuf>,
    pub unit: PathBuf,
    pub config_directory: PathBuf,
    pub binary: PathBuf,
}

impl InstallLayout {
    /// The layout for the value of `--units`. `command` names the caller in the error for a user who is not root.
    pub fn new(units: Option<&Path>, command: &str) -> Result<Self, Failure> {
        let staging = units.map(|units| units.canonicalize().or_else(|_| std::path::absolute(units))).transpose()?;
        let root = staging.clone().unwrap_or_else(|| "/".into());
        let unit = match &staging {
            Some(_) if root == Path::new("/") => {
                return Err(Failure::usage("--units cannot be /; omit the flag to act on this host"));
            }
            Some(directory) => directory.join(UNIT),
            None if nix::unistd::geteuid().is_root() => Path::new("/etc/systemd/system").join(UNIT),
            None => return Err(Failure::new(format!("this command requires root; run `sudo shoal {command}`"))),
        };
        Ok(Self { staging, unit, config_directory: root.join("etc/shoal"), binary: root.join("usr/local/bin/shoal") })
    }

    /// The unit that [`UNIT`] pulls into the boot.
    pub fn boot_unit(&self) -> PathBuf {
        self.unit.with_file_name("shoal-boot.service")
    }

    pub fn config(&self) -> PathBuf {
        self.config_directory.join("config.toml")
    }

    /// The configuration that `install -- --config FILE` replaced.
    pub fn previous_config(&self) -> PathBuf {
        self.config_directory.join("config.toml.previous")
    }

    pub fn token(&self) -> PathBuf {
        self.config_directory.join("token")
    }

    /// The unit's `EnvironmentFile`.
    pub fn environment(&self) -> PathBuf {
        self.config_directory.join("environment")
    }
}

/// The unit file of an installed package.
pub fn packaged_unit() -> Option<&'static Path> {
    PACKAGED_UNITS.into_iter().map(Path::new).find(|path| path.exists())
}

/// The temporary file from which [`replace`] renames `path`.
pub fn draft_of(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().display()))
}

/// Replaces a file atomically. The content is never accessible beyond `mode`.
pub fn replace(path: &Path, mode: u32, mut content: impl Read) -> Result<(), Failure> {
    let draft = draft_of(path);
    let mut write = || -> io::Result<()> {
        let directory = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(directory)?;
        let _ = fs::remove_file(&draft);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
        io::copy(&mut content, &mut file)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()?;
        // A file that is open for writing cannot be executed.
        drop(file);
        fs::rename(&draft, path)?;
        fs::File::open(directory)?.sync_all()
    };
    write().map_err(|error| {
        let _ = fs::remove_file(&draft);
        Failure::new(format!("failed to write {}: {error}", path.display()))
    })
}

/// The text of a file; `None` if it does not exist.
pub fn read_if_exists(path: &Path) -> Result<Option<String>, Failure> {
    match shoal_world::text_file::read(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::new(format!("failed to read {}: {error}", path.display()))),
    }
}
