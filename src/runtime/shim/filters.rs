//! The seccomp filters of most containers, which the zygote compiles once for all its forks.

use std::sync::LazyLock;

use libcontainer::oci_spec::runtime::LinuxSeccomp;
use nix::libc::sock_filter;

use crate::oci::defaults::CAPABILITIES;
use crate::seccomp::{default_profile, filter};
use shoal_model::CollectTree as _;

/// The default profile with the default capabilities, and with none.
static COMMON: LazyLock<Vec<(LinuxSeccomp, Vec<sock_filter>)>> =
    LazyLock::new(|| [compile_default(&CAPABILITIES), compile_default(&[])].into_iter().flatten().collect());

/// Call it before the first fork.
pub(super) fn precompile() {
    LazyLock::force(&COMMON);
}

/// Returns the same program as [`filter::compile`].
pub(super) fn compile(profile: &LinuxSeccomp) -> Result<Vec<sock_filter>, String> {
    match COMMON.iter().find(|(known, _)| known == profile) {
        Some((_, program)) => Ok(program.clone()),
        None => filter::compile(profile),
    }
}

fn compile_default(capabilities: &[&str]) -> Option<(LinuxSeccomp, Vec<sock_filter>)> {
    let capabilities: std::collections::BTreeSet<String> =
        capabilities.iter().copied().map(String::from).collect_tree();
    let profile = default_profile(&capabilities).ok()?;
    let program = filter::compile(&profile).ok()?;
    Some((profile, program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn precompiled_filters_serve_only_equal_profiles() {
        let cases: [(&[&str], bool); 3] = [(&CAPABILITIES, true), (&["CAP_KILL"], true), (&["CAP_SYS_ADMIN"], false)];
        let words = |program: Vec<sock_filter>| -> Vec<_> {
            program.iter().map(|step| (step.code, step.jt, step.jf, step.k)).collect()
        };
        for (capabilities, is_common) in cases {
            let (profile, expected) = compile_default(capabilities).unwrap();
            let stored: LinuxSeccomp = serde_json::from_value(serde_json::to_value(profile).unwrap()).unwrap();
            assert_eq!(COMMON.iter().any(|(known, _)| *known == stored), is_common, "{capabilities:?}");
            assert_eq!(words(compile(&stored).unwrap()), words(expected), "{capabilities:?}");
        }
    }
}
