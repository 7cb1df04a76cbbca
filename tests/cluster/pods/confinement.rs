//! Isolation that a pod asks for is given, or the pod does not run. `scripts/soak vm` runs this where the kernel has AppArmor.

use std::process::Command;

use super::super::node::{Node, run};
use super::{becomes, field, inside, node_on, on_both_runtimes, pod, shell};

/// A pod that prints its profile, and whose capabilities would let it mount.
fn confined(name: &str, profile: &str) -> String {
    let context = format!("securityContext: {{capabilities: {{add: [SYS_ADMIN]}}, appArmorProfile: {profile}}}");
    pod(name, "", &[shell("cat /proc/self/attr/current; sleep 1000", &context)])
}

pub(super) fn is_refused(node: &Node, name: &str, reason: &str) {
    becomes(node, name, ".status.phase", "Failed");
    assert_eq!(field(node, name, ".status.reason"), reason);
    assert_eq!(field(node, name, ".status.containerStatuses[0].containerID"), "", "it never ran");
}

#[test]
fn apparmor_is_enforced_or_refused() {
    let node = node_on(None);
    if shoal::runtime::apparmor::prepare() {
        drop(node);
        return on_both_runtimes(profiles_are_enforced);
    }
    node.apply(&confined("default", "{type: RuntimeDefault}"));
    is_refused(&node, "default", "AppArmor");
}

fn profiles_are_enforced(node: &Node) {
    let file = node.data.path().join("profile");
    std::fs::write(&file, "profile shoal-test flags=(attach_disconnected) { file, signal, deny /tmp/** w, }").unwrap();
    run(Command::new("apparmor_parser").arg("--replace").arg(&file));
    for (name, profile, label, allowed) in [
        ("silent", "null", "shoal-default (enforce)", "write"),
        ("free", "{type: Unconfined}", "unconfined", "write\nmount"),
        ("local", "{type: Localhost, localhostProfile: shoal-test}", "shoal-test (enforce)", ""),
    ] {
        node.apply(&confined(name, profile));
        node.eventually(&["logs", name], |log| log.trim() == label);
        let tries = "touch /tmp/x && echo write; mount -t tmpfs none /tmp && echo mount; true";
        assert_eq!(inside(node, name, "main", tries), allowed, "{name}");
    }
    inside(node, "silent", "main", "sleep 9 & kill $!");
    node.apply(&confined("absent", "{type: Localhost, localhostProfile: absent}"));
    becomes(node, "absent", ".status.containerStatuses[0].state.waiting.reason", "CreateContainerError");
    run(Command::new("apparmor_parser").arg("--remove").arg(&file));
}
