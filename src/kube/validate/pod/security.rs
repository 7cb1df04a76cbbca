//! Rights of pods and containers: users, groups, capabilities, profiles, kernel parameters.

use std::collections::BTreeSet;

use super::Context;
use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::syntax;

/// Users and groups, as container runtimes know them.
const ID: Limit = Limit::Between(0, i32::MAX as i64);
const PROFILES: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];
/// Bound on the name of an AppArmor profile: a path.
const PROFILE_MAX_BYTES: usize = 4095;

const OF_POD: FieldLimits = &[("fsGroup", ID), ("runAsUser", ID), ("runAsGroup", ID)];
const OF_CONTAINER: FieldLimits =
    &[("runAsUser", ID), ("runAsGroup", ID), ("procMount", Limit::OneOf(&["Default", "Unmasked"]))];

/// The rights that all containers of a pod begin with.
pub fn of_pod(spec: &Field, found: &mut Causes) {
    let context = spec.get("securityContext");
    found.limits(&context, OF_POD);
    context.get("supplementalGroups").items().for_each(|group| found.limit(&group, ID));
    if spec.get("shareProcessNamespace").is_true() && spec.get("hostPID").is_true() {
        let field = context.get("shareProcessNamespace");
        found.invalid_as(&field, true, "ShareProcessNamespace and HostPID cannot both be enabled");
    }
    sysctls(spec, &context.get("sysctls"), found);
    found.limit(&context.get("fsGroupChangePolicy"), Limit::OneOf(&["Always", "OnRootMismatch"]));
    seccomp(&context.get("seccompProfile"), found);
    windows(&context.get("windowsOptions"), found);
    apparmor(&context.get("appArmorProfile"), found);
    found.limit(&context.get("supplementalGroupsPolicy"), Limit::OneOf(&["Merge", "Strict"]));
    found.limit(&context.get("seLinuxChangePolicy"), Limit::OneOf(&["MountOption", "Recursive"]));
}

/// The rights of one container.
pub fn of_container(context: &Field, pod: &Context, found: &mut Causes) {
    found.limits(context, OF_CONTAINER);
    let mount = context.get("procMount");
    if pod.host_users && mount.text() == "Unmasked" {
        found.invalid(&mount, "`hostUsers` must be false to use `Unmasked`");
    }
    seccomp(&context.get("seccompProfile"), found);
    if context.get("allowPrivilegeEscalation").is_false() {
        if context.get("privileged").is_true() {
            found.invalid(context, "cannot set `allowPrivilegeEscalation` to false and `privileged` to true");
        }
        if context.get("capabilities").get("add").items().any(|one| one.text() == "CAP_SYS_ADMIN") {
            let why = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            found.invalid(context, why);
        }
    }
    windows(&context.get("windowsOptions"), found);
    apparmor(&context.get("appArmorProfile"), found);
}

fn seccomp(profile: &Field, found: &mut Causes) {
    if !profile.is_set() {
        return;
    }
    let (kind, file) = (profile.get("type"), profile.get("localhostProfile"));
    if kind.is_empty() {
        found.required(&kind, "type is required when seccompProfile is set");
    } else {
        found.limit(&kind, Limit::OneOf(PROFILES));
    }
    match (kind.text() == "Localhost", file.is_set()) {
        (true, false) => found.required(&file, "must be set when seccomp type is Localhost"),
        (true, true) => found.syntax(&file, syntax::descending_path),
        (false, true) => {
            found.invalid_as(&file, profile.value().clone(), "can only be set when seccomp type is Localhost");
        }
        (false, false) => {}
    }
}

fn apparmor(profile: &Field, found: &mut Causes) {
    if !profile.is_set() {
        return;
    }
    let (kind, name) = (profile.get("type"), profile.get("localhostProfile"));
    match kind.text() {
        "Localhost" if name.text().trim().is_empty() && name.text().is_empty() => {
            found.required(&name, "must be set when AppArmor type is Localhost");
        }
        "Localhost" => {
            if name.text().trim() != name.text() {
                found.invalid(&name, "must not be padded with whitespace");
            }
            if name.text().len() > PROFILE_MAX_BYTES {
                found.too_long(&name, PROFILE_MAX_BYTES);
            }
        }
        "" => found.required(&kind, "type is required when appArmorProfile is set"),
        known if PROFILES.contains(&known) => {
            if name.is_set() {
                found.invalid(&name, "can only be set when AppArmor type is Localhost");
            }
        }
        _ => found.not_supported(&kind, PROFILES),
    }
}

fn sysctls(spec: &Field, sysctls: &Field, found: &mut Causes) {
    let mut names = BTreeSet::new();
    for sysctl in sysctls.items() {
        let name = sysctl.get("name");
        if name.is_empty() {
            found.required(&name, "");
        } else if !syntax::sysctl_name(name.text()).is_empty() {
            found.syntax(&name, syntax::sysctl_name);
        } else if !names.insert(name.text()) {
            found.duplicate(&name);
        }
        let namespace = namespace_of(name.text());
        if namespace == Some("hostNetwork") && spec.get("hostNetwork").is_true() {
            found.invalid(&name, "may not be specified when 'hostNetwork' is true");
        } else if namespace == Some("hostIPC") && spec.get("hostIPC").is_true() {
            found.invalid(&name, "may not be specified when 'hostIPC' is true");
        }
    }
}

/// The field that shares the namespace which a kernel parameter belongs to, where it belongs to one.
fn namespace_of(sysctl: &str) -> Option<&'static str> {
    const IPC: [&str; 10] = [
        "kernel.sem",
        "kernel.shmall",
        "kernel.shmmax",
        "kernel.shmmni",
        "kernel.shm_rmid_forced",
        "kernel.shm",
        "kernel.msgmax",
        "kernel.msgmnb",
        "kernel.msgmni",
        "kernel.msg",
    ];
    let name = sysctl.replace('/', ".");
    match name.as_str() {
        name if name.starts_with("net.") => Some("hostNetwork"),
        name if name.starts_with("fs.mqueue.") || IPC.contains(&name) => Some("hostIPC"),
        _ => None,
    }
}

/// Bound on a credential specification, in bytes, and on a user's name, in characters.
const CREDENTIAL_MAX_BYTES: usize = 64 * 1024;
const USER_MAX: usize = 104;

/// Options that only Windows knows. No pod with them runs here, but templates may be written for elsewhere.
fn windows(options: &Field, found: &mut Causes) {
    let (name, credential) = (options.get("gmsaCredentialSpecName"), options.get("gmsaCredentialSpec"));
    if name.is_set() {
        found.syntax(&name, syntax::subdomain_name);
    }
    if credential.is_set() && credential.is_empty() {
        found.invalid(&credential, "gmsaCredentialSpec cannot be an empty string");
    } else if credential.text().len() > CREDENTIAL_MAX_BYTES {
        found.invalid_as(&credential, "<omitted>", "gmsaCredentialSpec size must be under 64 KiB");
    }
    let user = options.get("runAsUserName");
    let own = user.text().rsplit('\\').next().unwrap_or_default();
    let complaint = match user.text() {
        _ if !user.is_set() => return,
        "" => "runAsUserName cannot be an empty string",
        text if text.chars().any(char::is_control) => "runAsUserName cannot contain control characters",
        text if text.matches('\\').count() > 1 => "runAsUserName cannot contain more than one backslash",
        _ if own.is_empty() => "runAsUserName's User cannot be empty",
        _ if own.chars().count() > USER_MAX => "runAsUserName's User length must not be longer than 104 characters",
        _ if own.chars().all(|c| matches!(c, '.' | ' ')) => {
            "runAsUserName's User cannot contain only periods or spaces"
        }
        _ if own.contains(['"', '/', ':', ';', '|', '=', ',', '+', '*', '?', '<', '>', '@', '[', ']']) => {
            r#"runAsUserName's User cannot contain the following characters: "/\:;|=,+*?<>@[]"#
        }
        _ => return,
    };
    found.invalid(&user, complaint);
}
