//! The image, process, health check, resources and privileges of a service.

use serde_json::json;

use super::draft::ServiceDraft;
use super::keys::ModelKey;
use super::names::built_image;

/// The keys of `build` that the client passes to the builder.
pub const BUILD_KEYS: &[&str] = &[
    "additional_contexts",
    "args",
    "cache_from",
    "context",
    "dockerfile",
    "dockerfile_inline",
    "extra_hosts",
    "labels",
    "network",
    "no_cache",
    "platforms",
    "pull",
    "secrets",
    "shm_size",
    "ssh",
    "tags",
    "target",
];

pub(super) fn translate(draft: &mut ServiceDraft<'_>) {
    set_image(draft);
    set_process(draft);
    set_health_check(draft);
    set_resources(draft);
    set_user(draft);
    set_privileges(draft);
}

fn set_image(draft: &mut ServiceDraft<'_>) {
    let service = draft.service.clone();
    let build = service.get("build");
    BUILD_KEYS.iter().for_each(|name| build.get(name).accept());
    for source in build.get("secrets").children().iter().filter_map(|secret| secret.get("source").text()) {
        draft.root.get("secrets").get(&source).accept();
    }
    let built = build.is_set().then(|| built_image(&draft.facts.namespace, &draft.project.name, service.name()));
    // Several services often run the image that one of them builds.
    let named = service.get("image");
    let services = draft.root.get("services").children();
    let builder = services
        .iter()
        .find(|other| named.is_set() && other.get("build").is_set() && other.get("image").value == named.value);
    let shared = builder.map(|other| match draft.facts.images.get(other.name()) {
        Some(image) => image.clone(),
        None => built_image(&draft.facts.namespace, &draft.project.name, other.name()),
    });
    let image = draft.facts.images.get(service.name()).cloned().or(built).or(shared).or(named.text());
    if image.is_none() {
        service.fail("a service needs image or build");
    }
    let policy = service.get("pull_policy");
    policy.accept_if(&["always", "never", "missing", "if_not_present", "build"]);
    let policy = match policy.value.as_str() {
        Some("always") => "Always",
        Some("never") => "Never",
        _ => "IfNotPresent",
    };
    draft.set_container(json!({ "image": image, "imagePullPolicy": policy }));
}

fn set_process(draft: &mut ServiceDraft<'_>) {
    let service = draft.service.clone();
    let words = |key: &ModelKey<'_>| key.texts().into_iter().map(escape).collect::<Vec<_>>();
    let entrypoint = service.get("entrypoint");
    let mut command = words(&entrypoint);
    let mut args = words(&service.get("command"));
    if entrypoint.is_set() && command.is_empty() {
        command = std::mem::take(&mut args);
    }
    for key in [entrypoint, service.get("command")] {
        if key.is_set() && command.is_empty() && args.is_empty() {
            key.warn("ignored: an empty value cannot clear that of the image; give the whole command as entrypoint");
        }
    }
    let variable = |key: &ModelKey<'_>| Some(json!({ "name": key.name(), "value": escape(key.text()?) }));
    let mut variables = service.get("environment").children();
    variables.sort_by(|a, b| a.name().cmp(b.name()));
    draft.set_container(json!({
        "command": command,
        "args": args,
        "env": variables.iter().filter_map(variable).collect::<Vec<_>>(),
        "workingDir": service.get("working_dir").text(),
        "tty": service.get("tty").is_true().then_some(true),
        "stdin": service.get("stdin_open").is_true().then_some(true),
    }));
    for (name, field) in [("post_start", "postStart"), ("pre_stop", "preStop")] {
        if let Some(hook) = service.get(name).children().first() {
            draft.set_container(
                json!({ "lifecycle": { field: { "exec": { "command": hook.get("command").texts() } } } }),
            );
        }
    }
    let has_host_pid = service.get("pid").accept_if(&["host"]);
    draft.set_pod(json!({
        "terminationGracePeriodSeconds": service.get("stop_grace_period").seconds().unwrap_or(10),
        "hostPID": has_host_pid.then_some(true),
        "hostIPC": service.get("ipc").accept_if(&["host"]).then_some(true),
        // The pod's own first process then reaps orphans.
        "shareProcessNamespace": (service.get("init").is_true() && !has_host_pid).then_some(true),
        "runtimeClassName": service.get("runtime").text().filter(|name| name != "runc"),
    }));
}

/// Only a readiness probe, because Docker does not restart an unhealthy container. The defaults are Docker's.
fn set_health_check(draft: &mut ServiceDraft<'_>) {
    let check = draft.service.get("healthcheck");
    let test = check.get("test").texts();
    let command = match test.split_first() {
        _ if !check.is_set() || check.get("disable").is_true() => return check.accept(),
        Some((form, _)) if form == "NONE" => return check.accept(),
        None | Some((_, [])) => return check.warn("ignored: the HEALTHCHECK of an image is not run; add a test"),
        Some((form, words)) if form == "CMD" => words.to_vec(),
        Some((_, script)) => vec!["/bin/sh".to_owned(), "-c".to_owned(), script.join(" ")],
    };
    // Failures before the first success have no effect, however long that takes.
    check.get("start_period").accept();
    let seconds = |name| check.get(name).seconds().filter(|seconds| *seconds > 0).unwrap_or(30);
    draft.set_container(json!({ "readinessProbe": {
        "exec": { "command": command },
        "periodSeconds": seconds("interval"),
        "timeoutSeconds": seconds("timeout"),
        "failureThreshold": check.get("retries").number().filter(|retries| *retries > 0).unwrap_or(3),
    } }));
}

fn set_resources(draft: &mut ServiceDraft<'_>) {
    let service = draft.service.clone();
    let bytes = |path| service.at(path).number().filter(|bytes| *bytes > 0).map(quantity);
    let cpus = |path| {
        let millis = (service.at(path).text()?.parse::<f64>().ok()? * 1000.0).round() as u64;
        (millis > 0)
            .then(|| if millis.is_multiple_of(1000) { (millis / 1000).to_string() } else { format!("{millis}m") })
    };
    let memory_limit = bytes("deploy.resources.limits.memory").or(bytes("mem_limit"));
    let memory_request = bytes("deploy.resources.reservations.memory").or(bytes("mem_reservation"));
    let cpu_limit = cpus("deploy.resources.limits.cpus").or(cpus("cpus"));
    let cpu_request = cpus("deploy.resources.reservations.cpus");
    for (name, limit, request) in [("memory", memory_limit, memory_request), ("cpu", cpu_limit, cpu_request)] {
        // Kubernetes would reserve the whole limit, and Docker reserves nothing.
        let request = request.or(limit.as_ref().map(|_| "0".to_owned()));
        draft.set_container(json!({ "resources": { "limits": { name: limit }, "requests": { name: request } } }));
    }
}

fn set_user(draft: &mut ServiceDraft<'_>) {
    let groups: Vec<_> = draft.service.get("group_add").children().iter().filter_map(ModelKey::number).collect();
    draft.set_pod(json!({ "securityContext": { "supplementalGroups": groups } }));
    let Some(text) = draft.service.get("user").text() else { return };
    let (user, group) = text.split_once(':').unwrap_or((&text, ""));
    let id = |name: &str| if name == "root" { Some(0) } else { name.parse::<u32>().ok() };
    let annotation = format!("user.shoal.dev/{}", draft.name);
    if id(group).is_none() && !group.is_empty() {
        return draft.annotate_pod(&annotation, &text);
    }
    if id(user).is_none() && !user.is_empty() {
        draft.annotate_pod(&annotation, user);
    }
    draft.set_container(json!({ "securityContext": { "runAsUser": id(user), "runAsGroup": id(group) } }));
}

fn set_privileges(draft: &mut ServiceDraft<'_>) {
    let service = draft.service.clone();
    let capabilities = |name| -> Vec<String> {
        let names = service.get(name).texts();
        names.iter().map(|name| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()).collect()
    };
    let is_privileged = service.get("privileged").is_true();
    draft.set_container(json!({ "securityContext": {
        "privileged": is_privileged.then_some(true),
        "readOnlyRootFilesystem": service.get("read_only").is_true().then_some(true),
        "capabilities": { "add": capabilities("cap_add"), "drop": capabilities("cap_drop") },
        // Docker filters system calls by default, and Kubernetes does not.
        "seccompProfile": { "type": "RuntimeDefault" },
    } }));
    for option in service.get("security_opt").children() {
        let text = option.value.as_str().unwrap_or_default();
        let context = match text.split_once([':', '=']).unwrap_or((text, "true")) {
            ("no-new-privileges", value) if !is_privileged => json!({ "allowPrivilegeEscalation": value == "false" }),
            ("seccomp", "unconfined") => json!({ "seccompProfile": { "type": "Unconfined" } }),
            ("apparmor", "unconfined") => json!({ "appArmorProfile": { "type": "Unconfined" } }),
            ("apparmor", name) => json!({ "appArmorProfile": { "type": "Localhost", "localhostProfile": name } }),
            _ => continue,
        };
        option.accept();
        draft.set_container(json!({ "securityContext": context }));
    }
    for sysctl in service.get("sysctls").children() {
        sysctl.note("a node rejects the pod unless this sysctl is in Kubernetes' safe set or the node allows it");
        draft.set_pod(json!({ "securityContext": { "sysctls": [{ "name": sysctl.name(), "value": sysctl.text() }] } }));
    }
}

/// A quantity in canonical form, so that the stored object equals the applied one.
pub(super) fn quantity(bytes: u64) -> String {
    let units = [(1 << 40, "Ti"), (1 << 30, "Gi"), (1 << 20, "Mi"), (1 << 10, "Ki")];
    let (size, unit) = units.into_iter().find(|(size, _)| bytes.is_multiple_of(*size)).unwrap_or((1, ""));
    format!("{}{unit}", bytes / size)
}

/// Kubernetes expands `$(NAME)` and reduces `$$` to `$`.
fn escape(text: String) -> String {
    if text.contains("$(") || text.contains("$$") { text.replace('$', "$$") } else { text }
}
