//! The rows for devices.

use std::path::PathBuf;

use crate::settings::parse;
use crate::settings::row::{Setting, many};
use shoal_plan::devices::is_extended_resource;
use shoal_plan::devices::offers::AUTO;

pub(super) const SETTINGS: &[Setting] = &[
    many(
        "devices.cdi_directories",
        "list of directories",
        "Directories of Container Device Interface (CDI) files. A device in a later directory overrides one of the same name in an earlier directory.",
        |s, v| parse::each(v, directory).map(|all| s.node.agent.devices.cdi_directories = all),
    ),
    many(
        "devices.cdi_resources",
        "list of names",
        "CDI kinds that the node offers as extended resources without a device plugin. `auto`: those in the first CDI directory, and `nvidia.com/gpu`, unless a plugin or driver of their vendor is installed. Empty: none.",
        |s, v| parse::each(v, kind).map(|all| s.node.agent.devices.cdi_resources = all),
    ),
];

fn directory(text: &str) -> Result<PathBuf, String> {
    if text.starts_with('/') { Ok(text.into()) } else { Err("absolute paths".to_owned()) }
}

fn kind(text: &str) -> Result<String, String> {
    let is_valid = text == AUTO || is_extended_resource(text);
    if is_valid { Ok(text.to_owned()) } else { Err("auto, or kinds such as example.com/gpu".to_owned()) }
}
