//! Backups as files of [age](https://age-encryption.org/v1): for public keys, or under a passphrase. Keys are made by `age-keygen`.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek, Write};
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use age::stream::StreamWriter;
use age::{Decryptor, Encryptor, IdentityFile, scrypt, x25519};
use shoal_model::text;

/// How a file of age begins.
const MAGIC: &[u8] = b"age-encryption.org/";
/// Binary logarithm of scrypt's cost, as `age` has it, and the most that a file may ask for (4 GiB of memory). Fixed: a
/// backup must be readable on a slower machine.
const WORK: (u8, u8) = (18, 22);

/// The plain bytes of a backup. Who reads them again rewinds: opening by a passphrase is slow on purpose.
pub trait BackupBytes: Read + Seek {}

impl<T: Read + Seek> BackupBytes for T {}

/// Whom a backup is written for, and what opens one. Without any, backups are plain.
#[derive(Default)]
pub struct BackupKeys {
    recipients: Vec<Box<dyn age::Recipient>>,
    identities: Vec<Box<dyn age::Identity>>,
    /// Opens backups of releases that took a file's byte order mark as part of the passphrase.
    identity_with_mark: Option<Box<dyn age::Identity>>,
}

impl BackupKeys {
    /// For these public keys (`age1...`), and for one that lives as long as this value: who writes a backup can check it.
    ///
    /// # Errors
    /// Where one is no key.
    #[expect(deprecated, reason = "X25519 keys are what `age-keygen` writes")]
    pub fn for_recipients(recipients: &[String]) -> io::Result<Self> {
        let own = x25519::Identity::generate();
        let mut this =
            Self { recipients: vec![Box::new(own.to_public())], identities: vec![Box::new(own)], ..Self::default() };
        for text in recipients {
            let key = text.parse::<x25519::Recipient>();
            this.recipients
                .push(Box::new(key.map_err(|_| io::Error::other("a recipient is not an age public key (age1...)"))?));
        }
        Ok(this)
    }

    /// Under the first line of a file.
    ///
    /// # Errors
    /// Where it cannot be read, or is empty.
    pub fn of_passphrase(file: &Path) -> io::Result<Self> {
        let bytes = std::fs::read(file)?;
        // UTF-8 is taken as it is: a passphrase can contain CR or NUL, and existing backups depend on every byte.
        let text = match String::from_utf8(bytes) {
            Ok(text) => text,
            Err(error) if matches!(error.as_bytes(), [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]) => {
                text::decode(error.as_bytes())?
            }
            Err(_) => return Err(io::Error::other("it is neither UTF-8 nor UTF-16 with a byte order mark")),
        };
        let line = text.lines().next().unwrap_or_default();
        let passphrase = line.strip_prefix('\u{FEFF}').unwrap_or(line);
        if passphrase.is_empty() {
            return Err(io::Error::other("its first line is empty; put the passphrase there"));
        }
        let identity = |passphrase: &str| -> Box<dyn age::Identity> {
            let mut identity = scrypt::Identity::new(passphrase.into());
            identity.set_max_work_factor(WORK.1);
            Box::new(identity)
        };
        let mut recipient = scrypt::Recipient::new(passphrase.into());
        recipient.set_work_factor(WORK.0);
        Ok(Self {
            recipients: vec![Box::new(recipient)],
            identities: vec![identity(passphrase)],
            identity_with_mark: (line != passphrase).then(|| identity(line)),
        })
    }

    /// The private keys of a file, for reading.
    ///
    /// # Errors
    /// Where it cannot be read, or has something else.
    pub fn of_identities(file: &Path) -> io::Result<Self> {
        let found = IdentityFile::from_buffer(shoal_world::text_file::read(file)?.as_bytes())?;
        let identities = found.into_identities().map_err(io::Error::other)?;
        Ok(Self { identities: identities.into_iter().map(|identity| identity as _).collect(), ..Self::default() })
    }

    /// Begins to write into `file`.
    ///
    /// # Errors
    /// As the file system says.
    pub fn writer(&self, file: File) -> io::Result<BackupFile> {
        if self.recipients.is_empty() {
            return Ok(BackupFile::Plain(file));
        }
        let encryptor = Encryptor::with_recipients(self.recipients.iter().map(|one| &**one));
        encryptor.map_err(io::Error::other)?.wrap_output(file).map(BackupFile::Encrypted)
    }

    /// The plain bytes of the backup at `path`.
    ///
    /// # Errors
    /// Where it is not for these keys; a plain one is not for any, since anybody can have written it.
    pub fn reader(&self, path: &Path) -> io::Result<Box<dyn BackupBytes>> {
        let mut file = BufReader::new(File::open(path)?);
        match (file.fill_buf()?.starts_with(MAGIC), self.identities.is_empty()) {
            (false, true) => Ok(Box::new(file)),
            (false, false) => Err(io::Error::other("it is not encrypted; omit --passphrase-file and --identity-file")),
            (true, true) => Err(io::Error::other("it is encrypted; pass --passphrase-file or --identity-file")),
            (true, false) => {
                let identities = self.identities.iter().map(|one| &**one);
                let opened = Decryptor::new_buffered(file).and_then(|file| file.decrypt(identities));
                let opened = match (opened, &self.identity_with_mark) {
                    (Err(_), Some(identity)) => Decryptor::new_buffered(BufReader::new(File::open(path)?))
                        .and_then(|file| file.decrypt(std::iter::once(&**identity))),
                    (opened, _) => opened,
                };
                Ok(Box::new(opened.map_err(|error| io::Error::other(format!("it cannot be decrypted: {error}")))?))
            }
        }
    }
}

/// A new private key, as `age-keygen` writes it.
#[expect(deprecated, reason = "X25519 keys are what `age-keygen` writes")]
pub fn generate_identity() -> String {
    x25519::Identity::generate().to_string().expose_secret().to_owned()
}

/// The public key of a private key; `None` if `identity` is none.
pub fn recipient_of(identity: &str) -> Option<String> {
    Some(identity.parse::<x25519::Identity>().ok()?.to_public().to_string())
}

/// Whether the file at `path` is encrypted with age.
///
/// # Errors
/// If it cannot be read.
pub fn is_encrypted(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start == MAGIC)
}

/// A backup that is being written.
pub enum BackupFile {
    /// As it is.
    Plain(File),
    /// For its recipients.
    Encrypted(StreamWriter<File>),
}

impl BackupFile {
    /// Adds bytes.
    ///
    /// # Errors
    /// As the file system says; so for [`Self::finish`].
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.write_all(bytes),
            Self::Encrypted(stream) => stream.write_all(bytes),
        }
    }

    /// Ends it, and makes it durable.
    pub fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.sync_all(),
            Self::Encrypted(stream) => stream.finish()?.sync_all(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_file_opens_backups_in_any_encoding_and_those_that_include_its_mark() {
        let directory = tempfile::tempdir().unwrap();
        let (backup, passphrase_file) = (directory.path().join("backup"), directory.path().join("passphrase"));
        let opens = |passphrase: &str, file: &[u8]| {
            let mut recipient = scrypt::Recipient::new(passphrase.into());
            recipient.set_work_factor(1);
            let keys = BackupKeys { recipients: vec![Box::new(recipient)], ..BackupKeys::default() };
            keys.writer(File::create(&backup).unwrap()).unwrap().finish().unwrap();
            std::fs::write(&passphrase_file, file).unwrap();
            BackupKeys::of_passphrase(&passphrase_file).unwrap().reader(&backup).is_ok()
        };
        assert!(opens("a", b"\xff\xfea\0\r\0\n\0"));
        assert!(opens("a", "\u{FEFF}a\r\n".as_bytes()));
        assert!(opens("\u{FEFF}a", "\u{FEFF}a\r\n".as_bytes()));
        assert!(opens("a\rb", b"a\rb\n"));
        assert!(!opens("a", b"b\n"));
    }
}
