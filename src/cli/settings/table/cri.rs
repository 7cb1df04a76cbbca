//! The rows for a CRI runtime.

use crate::settings::parse;
use crate::settings::row::{Setting, one};

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "cri.socket",
        "path",
        "Socket of the CRI runtime, for `runtime = \"cri\"`. It may start with `unix://`.",
        |s, v| parse::path(v.strip_prefix("unix://").unwrap_or(v)).map(|path| s.node.cri.socket = path),
    ),
    one(
        "cri.cni_config_dir",
        "path",
        "Directory from which the CRI runtime reads CNI configurations. The node writes its own there, unless the directory has another.",
        |s, v| parse::path(v).map(|path| s.node.cri.cni_config_dir = path),
    ),
    one(
        "cri.cni_plugin_dir",
        "path",
        "Directory in which the CRI runtime looks for CNI plugins. The node installs its plugin there.",
        |s, v| parse::path(v).map(|path| s.node.cri.cni_plugin_dir = path),
    ),
    one(
        "cri.import_port",
        "number",
        "Port on 127.0.0.1 from which the CRI runtime pulls imported and built-in images. It is open only during an import. Below 1024, only root can open it.",
        |s, v| parse::number(v, 1..=u16::MAX).map(|port| s.node.cri.import_port = port),
    ),
];
