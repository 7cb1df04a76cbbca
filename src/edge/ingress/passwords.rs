//! The password hashes of HTTP basic authentication, in the formats of htpasswd.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use sha_crypt::{PasswordVerifier as _, ShaCrypt};
use tokio::sync::Semaphore;

use shoal_world::task::spawn_blocking;

/// A hash with this cost takes about a second.
const MAX_BCRYPT_COST: u32 = 14;
/// The same for SHA-crypt.
const MAX_ROUNDS: u32 = 1_000_000;
/// The time of SHA-crypt is quadratic in the length of the password. htpasswd accepts 255 bytes.
const MAX_PASSWORD_BYTES: usize = 255;
/// Checks of one Secret that run or wait.
const MAX_WAITING: usize = 128;
/// The alphabet of crypt(3).
const CRYPT_ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The users of one Secret.
pub(super) struct Passwords {
    users: BTreeMap<Vec<u8>, User>,
    waiting: Semaphore,
    /// One hash at a time, so that wrong passwords for one Secret delay no other route. The queue is fair.
    hashing: Arc<Semaphore>,
}

/// Too many checks are waiting.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Overloaded;

struct User {
    hash: Arc<str>,
    /// The digest of the password that was last accepted. Browsers send it with every request.
    accepted: Mutex<Option<Vec<u8>>>,
}

#[derive(Clone, Copy)]
enum Format {
    Bcrypt,
    ShaCrypt,
    Md5Crypt,
    Sha1,
    Plain,
}

impl Passwords {
    /// From users and their hashes. As in nginx, the first entry of a user counts.
    pub fn new<'a>(entries: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut users = BTreeMap::new();
        for (name, hash) in entries {
            let hash = String::from_utf8_lossy(hash.trim_ascii()).into();
            users.entry(name.to_vec()).or_insert(User { hash, accepted: Mutex::default() });
        }
        Self { users, waiting: Semaphore::new(MAX_WAITING), hashing: Arc::new(Semaphore::new(1)) }
    }

    /// From the lines `USER:HASH[:COMMENT]`.
    pub fn from_file(text: &[u8]) -> Self {
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
        Self::new(lines.filter_map(|line| {
            let mut fields = line.split(|byte| *byte == b':');
            fields.next().zip(fields.next())
        }))
    }

    /// Why some users cannot log in.
    pub fn problem(&self) -> Option<String> {
        if self.users.is_empty() {
            return Some("it has no users".to_owned());
        }
        let (name, _) = self.users.iter().find(|(_, user)| Format::of(&user.hash).is_none())?;
        Some(format!(
            "the hash of user {:?} is not supported; use bcrypt with a cost of at most {MAX_BCRYPT_COST} (htpasswd -B)",
            String::from_utf8_lossy(name)
        ))
    }

    /// Whether `password` is that of `name`.
    pub async fn verify(&self, name: &[u8], password: &[u8]) -> Result<bool, Overloaded> {
        let Some(user) = self.users.get(name).filter(|_| password.len() <= MAX_PASSWORD_BYTES) else {
            return Ok(false);
        };
        let fingerprint = digest(&SHA256, &[user.hash.as_bytes(), password].concat()).as_ref().to_vec();
        let was_accepted = || user.accepted.lock().as_ref() == Some(&fingerprint);
        if was_accepted() {
            return Ok(true);
        }
        let _waiting = self.waiting.try_acquire().map_err(|_| Overloaded)?;
        let hashing = Arc::clone(&self.hashing).acquire_owned().await.map_err(|_| Overloaded)?;
        if was_accepted() {
            return Ok(true);
        }
        let (hash, password) = (Arc::clone(&user.hash), password.to_vec());
        // The permit moves with the work, which continues if the client disconnects.
        let check = spawn_blocking(move || (matches(&hash, &password), hashing));
        let (is_valid, _hashing) = check.await.map_err(|_| Overloaded)?;
        if is_valid {
            *user.accepted.lock() = Some(fingerprint);
        }
        Ok(is_valid)
    }
}

impl Format {
    fn of(hash: &str) -> Option<Self> {
        let mut fields = hash.split('$').skip(1);
        let (scheme, parameter) = (fields.next().filter(|_| hash.starts_with('$')), fields.next().unwrap_or_default());
        let is_at_most = |text: &str, limit: u32| text.parse().is_ok_and(|value: u32| value <= limit);
        match scheme {
            Some("2a" | "2b" | "2x" | "2y") => is_at_most(parameter, MAX_BCRYPT_COST).then_some(Self::Bcrypt),
            Some("5" | "6") => {
                let rounds = parameter.strip_prefix("rounds=");
                rounds.is_none_or(|rounds| is_at_most(rounds, MAX_ROUNDS)).then_some(Self::ShaCrypt)
            }
            Some("apr1" | "1") => Some(Self::Md5Crypt),
            None if hash.starts_with("{SHA}") || hash.starts_with("{SSHA}") => Some(Self::Sha1),
            None if hash.starts_with("{PLAIN}") => Some(Self::Plain),
            _ => None,
        }
    }
}

fn matches(hash: &str, password: &[u8]) -> bool {
    // Comparing digests takes no longer if more bytes are equal.
    let is_equal = |left: &[u8], right: &[u8]| digest(&SHA256, left).as_ref() == digest(&SHA256, right).as_ref();
    let after_tag = hash.split_once('}').unwrap_or_default().1;
    match Format::of(hash) {
        Some(Format::Bcrypt) => bcrypt::verify(password, hash).unwrap_or(false),
        Some(Format::ShaCrypt) => ShaCrypt::default().verify_password(password, hash).is_ok(),
        Some(Format::Md5Crypt) => is_equal(md5_crypt(hash, password).as_bytes(), hash.as_bytes()),
        Some(Format::Sha1) => {
            let decoded = STANDARD.decode(after_tag).unwrap_or_default();
            decoded.split_at_checked(SHA1_FOR_LEGACY_USE_ONLY.output_len()).is_some_and(|(expected, salt)| {
                is_equal(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref(), expected)
            })
        }
        Some(Format::Plain) => is_equal(after_tag.as_bytes(), password),
        None => false,
    }
}

/// The MD5-based crypt of FreeBSD and Apache, with the scheme and salt of `hash`.
fn md5_crypt(hash: &str, password: &[u8]) -> String {
    let mut fields = hash.split('$').skip(1);
    let magic = format!("${}$", fields.next().unwrap_or_default());
    let salt = fields.next().unwrap_or_default();
    let md5 = |parts: &[&[u8]]| Md5::digest(parts.concat()).to_vec();
    let mut input = [password, magic.as_bytes(), salt.as_bytes()].concat();
    input.extend(md5(&[password, salt.as_bytes(), password]).iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |bits| Some(bits >> 1)).take_while(|bits| *bits > 0);
    input.extend(bits.map(|bits| if bits & 1 == 1 { 0 } else { password.first().copied().unwrap_or(0) }));
    let mut sum = md5(&[&input]);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let salt = if round % 3 == 0 { &[] } else { salt.as_bytes() };
        sum = md5(&[first, salt, if round % 7 == 0 { &[] } else { password }, last]);
    }
    let mut text = format!("{magic}{salt}$");
    for group in [&[0, 6, 12][..], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]] {
        let value = group.iter().filter_map(|at| sum.get(*at)).fold(0, |value, byte| value << 8 | usize::from(*byte));
        let digits = (0..=group.len()).filter_map(|digit| CRYPT_ALPHABET.get(value >> (6 * digit) & 63));
        text.extend(digits.copied().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes of `secret`, from OpenSSL and libxcrypt.
    const FILE: &str = "# users\r\n\
        apr:$apr1$abcd$wdPjgnTArUvGHPa0JgcKo.\n\
        md5:$1$abcd$Oy8OD9LGKv7H9yIMreLNV1\n\
        sha256:$5$abcd$BgCbKzckrgGdFcL/gWllSOkKJCXQV5rwJeTh9xnsJ1D\n\
        sha512:$6$abcd$2xnokga/nDtRjwwaEJ4P2es2v4q8kfckDGncd4naCsE699Y0JnDNWStYgMPa.X.VcIxFM3oLKIRKkAYD33oqG.\n\
        bcrypt:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n\
        sha:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n\
        ssha:{SSHA}gVK8WC9YyFT1gMsQHTGCgT3sSv5zYWx0\n\
        plain:{PLAIN}secret:a comment\r\n";

    #[tokio::test]
    async fn passwords_verify_in_every_format() {
        let passwords = Passwords::from_file(FILE.as_bytes());
        assert_eq!((passwords.problem(), passwords.users.len()), (None, 8));
        for name in passwords.users.keys() {
            for (password, expected) in [("secre", false), ("secret", true), ("secret", true), ("", false)] {
                assert_eq!(passwords.verify(name, password.as_bytes()).await, Ok(expected), "{name:?} {password}");
            }
        }
        assert_eq!(passwords.verify(b"unknown", b"secret").await, Ok(false));
    }

    #[tokio::test]
    async fn unsupported_and_costly_hashes_admit_no_user() {
        for hash in ["abJnggxhB/yWI", "secret", "", "$2y$31$abcdefghijklmnopqrstuu", "$6$rounds=999999999$a$b"] {
            let passwords = Passwords::from_file(format!("a:{hash}").as_bytes());
            assert!(passwords.problem().unwrap().contains("user \"a\" is not supported"), "{hash}");
            assert_eq!(passwords.verify(b"a", hash.as_bytes()).await, Ok(false));
        }
    }
}
