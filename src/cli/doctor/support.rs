//! Whether the kernel and `nft` can run a node, for `shoal doctor` and `shoal install`.
//!
//! Distributions backport features, so the node's real rules are tried. Versions decide only if `nft` is not installed.

use std::fs;
use std::process::{Command, Stdio};

use super::finding::Finding;
use crate::failure::Failure;
use crate::preflight;
use shoal_actors::settings::{NodeSettings, RuntimeKind};
use shoal_runtime::network::host_probe::HostFeature;

/// The first `nft` that allows an integer, such as `numgen`, in a concatenated key. The maps of Services have such keys.
const OLDEST_NFT: [u32; 3] = [1, 0, 3];
/// The first Linux with `socket wildcard`, which keeps Services from taking the host's ports.
const OLDEST_KERNEL: [u32; 2] = [5, 10];
/// The `nft` of releases of Debian and Ubuntu, for a host whose apt has no package lists yet.
const OLD_RELEASES: [(&str, &str); 4] =
    [("buster", "0.9.0"), ("bullseye", "0.9.8"), ("focal", "0.9.3"), ("jammy", "1.0.2")];
const UPGRADE: &str = "Upgrade to a distribution with nftables 1.0.6 and Linux 5.10 or later, such as Debian 12";

/// The lines of `shoal doctor`.
pub fn findings(settings: &NodeSettings) -> Vec<(&'static str, Finding)> {
    if settings.runtime == RuntimeKind::Hollow {
        return Vec::new();
    }
    let nft = installed_nft();
    let is_root = nix::unistd::geteuid().is_root();
    let rules = match check_rules(nft.as_deref()) {
        _ if nft.is_some() && !is_root => Finding::Skipped("trying the node's rules needs root".to_owned()),
        Err(problem) => Finding::Missing(unsupported(&problem)),
        Ok(()) if nft.is_none() => Finding::Skipped("`nft` was not found".to_owned()),
        Ok(()) => Finding::Good(String::new()),
    };
    let has_rules = matches!(rules, Finding::Good(_));
    let mut lines = vec![("nft rules", rules)];
    if is_root {
        lines.push(("pod links", probe(HostFeature::PodLinks, Finding::Missing, "this host is unsupported")));
        lines.push(("VXLAN device", probe(HostFeature::Vxlan, Finding::Limited, "pods may not reach other nodes")));
    }
    if has_rules {
        let effect = "without CONFIG_NF_TABLES_BRIDGE, pods can forge source addresses and bypass NetworkPolicy";
        lines.push(("anti-spoofing", probe(HostFeature::AntiSpoofing, Finding::Limited, effect)));
    }
    lines
}

/// Fails if no node with these settings can work here. Unless the node `starts_now`, a missing `nft` passes if the
/// distribution's version may work.
pub fn check(settings: &NodeSettings, starts_now: bool) -> Result<(), Failure> {
    if settings.runtime == RuntimeKind::Hollow {
        return Ok(());
    }
    let mut needs = preflight::NEEDS.iter().filter(|(name, _)| ![preflight::PORT, preflight::NFTABLES].contains(name));
    needs
        .try_for_each(|(_, is_met)| is_met(settings))
        .map_err(|failure| failure.message().to_owned())
        .and_then(|()| HostFeature::PodLinks.probe().map_err(|error| error.to_string()))
        .and_then(|()| check_rules(installed_nft().as_deref()))
        .map_err(|problem| Failure::new(unsupported(&problem)))?;
    if starts_now { preflight::nft_is_there() } else { Ok(()) }
}

fn probe(feature: HostFeature, severity: fn(String) -> Finding, effect: &str) -> Finding {
    match feature.probe() {
        Ok(()) => Finding::Good(String::new()),
        Err(error) => severity(format!("{effect}: {error}")),
    }
}

/// `nft` is the installed version.
fn check_rules(nft: Option<&str>) -> Result<(), String> {
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    if let Some(nft) = nft {
        return HostFeature::Rules.probe().map_err(|error| match outdated(nft, kernel.trim()) {
            Some(part) => format!("{part} rejects the node's rules. {UPGRADE}"),
            None => error.to_string(),
        });
    }
    // Without the options, apt would write its caches.
    let policy =
        output("apt-cache", &["-o", "Dir::Cache::pkgcache=", "-o", "Dir::Cache::srcpkgcache=", "policy", "nftables"]);
    let os_release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    match outdated(available_nft(&policy.unwrap_or_default(), &os_release).unwrap_or_default(), kernel.trim()) {
        Some(part) => Err(format!("its distribution has {part}, which is too old for the node's rules. {UPGRADE}")),
        None => Ok(()),
    }
}

/// Names `nft` or the kernel if it is known to be too old. A version that cannot be parsed passes.
fn outdated(nft: &str, kernel: &str) -> Option<String> {
    let is_before = |version: &str, oldest: &[u32]| {
        let parts = version.split(|letter: char| !letter.is_ascii_digit());
        let numbers: Vec<u32> = parts.map_while(|part| part.parse().ok()).collect();
        !numbers.is_empty() && numbers.as_slice() < oldest
    };
    if is_before(nft, &OLDEST_NFT) {
        return Some(format!("nft {nft}"));
    }
    is_before(kernel, &OLDEST_KERNEL).then(|| format!("Linux {kernel}"))
}

/// The version that apt would install, from the output of `apt-cache policy` or else from the release's code name.
fn available_nft<'a>(policy: &'a str, os_release: &str) -> Option<&'a str> {
    let candidate = policy.lines().find_map(|line| line.trim().strip_prefix("Candidate: "));
    if let Some(version) = candidate.filter(|version| *version != "(none)") {
        // EPOCH:VERSION-REVISION
        return version.rsplit(':').next()?.split('-').next();
    }
    // A derivative names its base in UBUNTU_CODENAME or DEBIAN_CODENAME.
    os_release.lines().find_map(|line| {
        let name = line.split_once("_CODENAME=")?.1.trim_matches('"');
        OLD_RELEASES.iter().find(|(release, _)| *release == name).map(|(_, version)| *version)
    })
}

/// The version, from a line such as `nftables v1.0.6 (Lester Gooch #5)`. `None` if `nft` is not installed.
fn installed_nft() -> Option<String> {
    let line = output("nft", &["--version"])?;
    Some(line.split_whitespace().nth(1).unwrap_or_default().trim_start_matches('v').to_owned())
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).env("LC_ALL", "C").stdin(Stdio::null()).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn unsupported(problem: &str) -> String {
    format!("this host is unsupported: {problem}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_old_versions_are_outdated() {
        for (nft, kernel, expected) in [
            ("0.9.8", "5.10.0-32-amd64", Some("nft 0.9.8")),
            ("1.0.2", "6.8.0-40-generic", Some("nft 1.0.2")),
            ("1.0.4", "5.14.0-362.el9.x86_64", None),
            ("1.0.6.1", "5.10.0", None),
            ("1.1.3", "5.9.16+", Some("Linux 5.9.16+")),
            ("", "6.12.25+rpt-rpi-v8", None),
            ("git", "", None),
        ] {
            assert_eq!(outdated(nft, kernel).as_deref(), expected, "{nft} on {kernel}");
        }
    }

    #[test]
    fn apt_candidate_takes_precedence_over_the_release() {
        for (policy, os_release, expected) in [
            ("nftables:\n  Installed: (none)\n  Candidate: 0.9.8-3.1+deb11u2\n", "", Some("0.9.8")),
            ("  Candidate: 1:1.0.6-2~bpo11\n", "VERSION_CODENAME=bullseye\n", Some("1.0.6")),
            ("  Candidate: (none)\n", "ID=debian\nVERSION_CODENAME=\"bullseye\"\n", Some("0.9.8")),
            ("", "VERSION_CODENAME=virginia\nUBUNTU_CODENAME=jammy\n", Some("1.0.2")),
            ("", "VERSION_CODENAME=trixie\n", None),
        ] {
            assert_eq!(available_nft(policy, os_release), expected, "{policy}{os_release}");
        }
    }
}
