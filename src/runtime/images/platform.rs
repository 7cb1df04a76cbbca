//! The platforms of an image index that a machine can run, in containerd's order of preference.

use serde::Deserialize;

/// The platform of an index entry.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Platform {
    architecture: String,
    os: String,
    variant: Option<String>,
}

impl Platform {
    /// Whether it names an architecture. The attestations of BuildKit have `unknown`.
    pub fn is_known(&self) -> bool {
        !matches!(self.architecture.as_str(), "" | "unknown")
    }

    /// For example `linux/arm/v7`.
    pub fn name(&self) -> String {
        let variant = self.variant.as_deref().unwrap_or_default();
        format!("{}/{}/{variant}", self.os, self.architecture).trim_matches('/').to_owned()
    }

    /// The preference for this platform on a machine of `architecture`; lower is better. `None` if it does not run there.
    ///
    /// Only the baseline of an architecture matches: `amd64/v3` needs instructions that not every CPU has.
    pub fn rank(&self, architecture: &str) -> Option<usize> {
        let native = [(architecture, "")];
        let compatible: &[(&str, &str)] = match architecture {
            "amd64" => &[("386", "")],
            "arm64" => &[("arm", "8"), ("arm", "7"), ("arm", "6"), ("arm", "5")],
            "arm" => &[("arm", "7"), ("arm", "6"), ("arm", "5")],
            _ => &[],
        };
        let name = self.architecture.to_ascii_lowercase();
        let variant = self.variant.as_deref().unwrap_or_default().to_ascii_lowercase();
        let normalized = match (name.as_str(), variant.trim_start_matches('v')) {
            ("amd64" | "x86_64" | "x86-64", "" | "1") => ("amd64", ""),
            ("arm64" | "aarch64", "" | "8" | "8.0") => ("arm64", ""),
            ("i386", _) => ("386", ""),
            ("armhf", _) | ("arm", "") => ("arm", "7"),
            ("armel", _) => ("arm", "6"),
            other => other,
        };
        let is_linux = self.os.is_empty() || self.os.eq_ignore_ascii_case("linux");
        native.iter().chain(compatible).position(|platform| is_linux && *platform == normalized)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(machine: &str, entries: &[&'static str], expect: Option<&str>) {
        let rank = |entry: &str| {
            let mut parts = entry.split('/').map(str::to_owned);
            Platform { os: parts.next().unwrap(), architecture: parts.next().unwrap(), variant: parts.next() }
                .rank(machine)
        };
        let best = entries.iter().filter_map(|entry| Some((rank(entry)?, *entry))).min();
        assert_eq!(best.map(|(_, entry)| entry), expect, "{machine} {entries:?}");
    }

    #[test]
    fn the_baseline_variant_is_chosen() {
        check("amd64", &["linux/amd64/v4", "linux/386", "linux/amd64"], Some("linux/amd64"));
        check("amd64", &["linux/amd64/v3", "linux/x86_64/v1"], Some("linux/x86_64/v1"));
        check("amd64", &["linux/amd64/v2", "windows/amd64", "unknown/unknown"], None);
        check("amd64", &["linux/arm64", "linux/386"], Some("linux/386"));
        check("arm64", &["linux/arm/v7", "linux/arm64/v9", "linux/arm64/v8"], Some("linux/arm64/v8"));
        check("arm64", &["linux/arm/v5", "linux/arm"], Some("linux/arm"));
        check("arm", &["linux/arm/v5", "linux/arm/v8", "linux/arm/v6"], Some("linux/arm/v6"));
    }
}
