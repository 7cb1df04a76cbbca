//! The rows for chained CNI plugins.

use std::time::Duration;

use crate::settings::parse;
use crate::settings::row::{Setting, one};

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "cni.enabled",
        "true or false",
        "If true, the CNI plugins of `cni.config_dir` run after Shoal's own network when a pod starts. Running pods do not change.",
        |s, v| parse::truth(v).map(|is_enabled| s.node.cni.is_enabled = is_enabled),
    ),
    one(
        "cni.config_dir",
        "path",
        "Directory of the configurations of chained plugins and additional networks. Those of other main networks are ignored.",
        |s, v| parse::path(v).map(|path| s.node.cni.config_dir = path),
    ),
    one(
        "cni.plugin_dir",
        "path",
        "Directory of the CNI plugins' programs. Debian installs them in `/usr/lib/cni`.",
        |s, v| parse::path(v).map(|path| s.node.cni.plugin_dir = path),
    ),
    one("cni.timeout", "duration", "Time after which one call of a CNI plugin is killed, 1s to 1m.", |s, v| {
        parse::within(v, Duration::from_secs(1), Duration::from_mins(1)).map(|limit| s.node.cni.timeout = limit)
    }),
];
