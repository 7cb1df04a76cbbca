//! The levels and versions of the Pod Security Standards.

use std::fmt;
use std::str::FromStr;

/// A level, ordered from the most permissive to the strictest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecurityLevel {
    /// Allows every pod.
    #[default]
    Privileged,
    /// Prevents known privilege escalations.
    Baseline,
    /// Also requires hardening, such as running without root and capabilities.
    Restricted,
}

/// The Kubernetes release whose definition of a level applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StandardVersion {
    /// `v1.<minor>`. A future release has the checks of `Latest`.
    Minor(u64),
    /// `latest`.
    #[default]
    Latest,
}

/// A level at a version, written as `restricted:v1.30`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standard {
    pub level: SecurityLevel,
    pub version: StandardVersion,
}

impl SecurityLevel {
    /// The value of a label for this level.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

impl StandardVersion {
    /// Whether this is `v1.<minor>` or later.
    pub fn is_at_least(self, minor: u64) -> bool {
        self >= Self::Minor(minor)
    }
}

impl Standard {
    /// Whether it allows every pod.
    pub fn is_privileged(self) -> bool {
        self.level == SecurityLevel::Privileged
    }
}

impl FromStr for SecurityLevel {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let level = [Self::Privileged, Self::Baseline, Self::Restricted].into_iter().find(|one| one.as_str() == text);
        level.ok_or("must be one of privileged, baseline, restricted")
    }
}

impl FromStr for StandardVersion {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        let is_canonical = |minor: &&str| {
            minor.bytes().all(|byte| byte.is_ascii_digit()) && (*minor == "0" || !minor.starts_with('0'))
        };
        // Kubernetes parses a signed integer.
        let minor = text.strip_prefix("v1.").filter(is_canonical).and_then(|minor| minor.parse::<i64>().ok());
        minor.map(|minor| Self::Minor(minor.unsigned_abs())).ok_or(r#"must be "latest" or "v1.x""#)
    }
}

impl FromStr for Standard {
    type Err = &'static str;

    /// The version is optional, and defaults to `latest`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (level, version) = text.split_once(':').unwrap_or((text, "latest"));
        Ok(Self { level: level.parse()?, version: version.parse()? })
    }
}

impl fmt::Display for SecurityLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for StandardVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Minor(minor) => write!(f, "v1.{minor}"),
            Self::Latest => f.write_str("latest"),
        }
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.level, self.version)
    }
}
