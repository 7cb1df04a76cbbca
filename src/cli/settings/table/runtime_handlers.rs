//! The rows for RuntimeClass handlers and SELinux.

use crate::settings::parse;
use crate::settings::row::{Setting, many, one};
use shoal_runtime::handlers::HandlerTable;

pub(super) const SETTINGS: &[Setting] = &[
    many(
        "runtime_handlers",
        "list of HANDLER=PROGRAM",
        "RuntimeClass handlers in addition to the detected ones, at most 64. PROGRAM is the name or absolute path of an OCI runtime, or a containerd shim such as `io.containerd.kata.v2`. An empty PROGRAM hides a detected handler.",
        |s, v| HandlerTable::parse(v).map(|table| s.node.sandboxes.handlers = table),
    ),
    one(
        "selinux",
        "true or false",
        "If true and the host enforces SELinux, new pods and their volumes get SELinux labels, provided that Shoal's policy module is installed. It has no effect on other hosts.",
        |s, v| parse::truth(v).map(|is_on| s.node.sandboxes.selinux = is_on),
    ),
];
