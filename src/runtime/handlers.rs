//! The node's table of RuntimeClass handlers: those of the setting `runtime_handlers`, and the installed ones.
//!
//! `program` calls an OCI runtime program, and `pause` describes the first container of a sandboxed pod.

pub(crate) mod pause;
pub(crate) mod program;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use shoal_model::CollectTree as _;
use shoal_node::handler::{self, DEFAULT_NAMES, Handler, HandlerFeatures};

/// Maximum number of entries of the setting.
const MAX_ENTRIES: usize = 64;
/// Searched after `PATH`. The last two are used by NVIDIA's GPU operator and by Kata's installer.
const DIRECTORIES: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/nvidia/toolkit:/opt/kata/bin";
/// Handlers that exist if their program or shim is installed. The names that k3s detects are among them.
const KNOWN: [(&str, &str); 18] = [
    ("crun", "crun"),
    ("youki", "youki"),
    ("runsc", "runsc"),
    ("gvisor", "runsc"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    ("nvidia-experimental", "nvidia-container-runtime-experimental"),
    ("kata", "io.containerd.kata.v2"),
    ("kata-clh", "io.containerd.kata-clh.v2"),
    ("kata-fc", "io.containerd.kata-fc.v2"),
    ("kata-qemu", "io.containerd.kata-qemu.v2"),
    ("lunatic", "io.containerd.lunatic.v1"),
    ("slight", "io.containerd.slight.v1"),
    ("spin", "io.containerd.spin.v2"),
    ("wasmedge", "io.containerd.wasmedge.v1"),
    ("wasmer", "io.containerd.wasmer.v1"),
    ("wasmtime", "io.containerd.wasmtime.v1"),
    ("wws", "io.containerd.wws.v1"),
];

/// The entries of the setting, by handler. An empty value hides an installed handler.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HandlerTable(BTreeMap<String, String>);

impl HandlerTable {
    /// Parses entries of the form `HANDLER=PROGRAM`. The error describes the expected form.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        if entries.len() > MAX_ENTRIES {
            return Err(format!("at most {MAX_ENTRIES} entries"));
        }
        let mut table = BTreeMap::new();
        for entry in entries {
            let (name, value) = entry.split_once('=').ok_or("entries of the form HANDLER=PROGRAM")?;
            if !is_dns_label(name) || DEFAULT_NAMES.contains(&name) {
                return Err("handler names that are DNS labels, other than `runc`".to_owned());
            }
            if value.contains('/') && !value.starts_with('/') || value.contains(char::is_whitespace) {
                return Err("a program name, an absolute path or a containerd shim, without arguments".to_owned());
            }
            if table.insert(name.to_owned(), value.to_owned()).is_some() {
                return Err(format!("one entry for the handler {name}"));
            }
        }
        Ok(Self(table))
    }

    /// Finds the handler `name`; `None` is the default handler. `has_shims` is true on containerd.
    pub(crate) fn resolve(&self, name: &str, has_shims: bool) -> Result<Option<Handler>, String> {
        if DEFAULT_NAMES.contains(&name) {
            return Ok(None);
        }
        let configured = self.0.get(name).map(String::as_str);
        let known = KNOWN.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
        let value = configured.or(known).filter(|value| !value.is_empty());
        let value = value.ok_or_else(|| handler::not_configured(name))?;
        let missing = |cause: String| format!("{}: {cause}", handler::not_configured(name));
        let find = |program: &str| find_program(program).ok_or_else(|| missing(format!("{program} is not installed")));
        let Some(shim) = shim_program(value) else {
            let path = find(value)?;
            let is_gvisor = path.file_name().is_some_and(|file| file.as_encoded_bytes().starts_with(b"runsc"));
            return Ok(Some(if is_gvisor { Handler::Gvisor(path) } else { Handler::Oci(path) }));
        };
        if !has_shims {
            return Err(missing(format!("the shim {value} needs `runtime = \"containerd\"`")));
        }
        // containerd may have another `PATH`, so a shim that the setting names is not looked up here.
        if configured.is_none() {
            find(&shim)?;
        }
        Ok(Some(Handler::Shim(value.to_owned())))
    }

    /// Lists the handlers that are available now, the default first.
    pub(crate) fn features(&self, has_shims: bool) -> Vec<HandlerFeatures> {
        let known = KNOWN.iter().map(|(name, _)| *name);
        let names: BTreeSet<&str> = known.chain(self.0.keys().map(String::as_str)).collect_tree();
        let others = names.into_iter().filter_map(|name| {
            let is_shim = matches!(self.resolve(name, has_shims).ok()??, Handler::Shim(_));
            Some(HandlerFeatures {
                name: name.to_owned(),
                recursive_read_only_mounts: !is_shim,
                user_namespaces: false,
            })
        });
        handler::defaults().into_iter().chain(others).collect()
    }
}

/// The program of a shim, by containerd's rule: `io.containerd.kata.v2` is `containerd-shim-kata-v2`.
fn shim_program(value: &str) -> Option<String> {
    let mut parts = value.strip_prefix("io.containerd.")?.rsplit('.');
    let version = parts.next()?;
    Some(format!("containerd-shim-{}-{version}", parts.next()?))
}

fn find_program(program: &str) -> Option<PathBuf> {
    let is_executable =
        |path: &PathBuf| path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0);
    if program.starts_with('/') {
        return Some(PathBuf::from(program)).filter(is_executable);
    }
    let path = std::env::var("PATH").unwrap_or_default();
    let own = path.split(':').filter(|directory| directory.starts_with('/'));
    let others = DIRECTORIES.split(':').filter(|directory| !path.split(':').any(|own| own == *directory));
    own.chain(others).map(|directory| Path::new(directory).join(program)).find(is_executable)
}

fn is_dns_label(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    is_plain && name.len() <= 63 && !name.starts_with('-') && !name.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(entries: &[&str]) -> Result<HandlerTable, String> {
        HandlerTable::parse(&entries.iter().map(|entry| (*entry).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn handler_table_rejects_malformed_entries() {
        for entries in
            [&["crun"][..], &["runc=crun"], &["=crun"], &["A=crun"], &["a=bin/x"], &["a=x -v"], &["a=", "a="]]
        {
            assert!(table(entries).is_err(), "{entries:?}");
        }
    }

    #[test]
    fn handlers_resolve_to_programs_and_shims() {
        let directory = tempfile::tempdir().unwrap();
        let runsc = directory.path().join("runsc-kvm");
        std::os::unix::fs::symlink("/bin/sh", &runsc).unwrap();
        let sandboxed = format!("sandboxed={}", runsc.display());
        let table = table(&["plain=/bin/sh", &sandboxed, "vm=io.containerd.vm.v2", "crun=", "gone=/none"]).unwrap();
        assert_eq!(table.resolve("runc", false), Ok(None));
        assert_eq!(table.resolve("plain", false), Ok(Some(Handler::Oci("/bin/sh".into()))));
        assert_eq!(table.resolve("sandboxed", false), Ok(Some(Handler::Gvisor(runsc))));
        assert_eq!(table.resolve("vm", true), Ok(Some(Handler::Shim("io.containerd.vm.v2".into()))));
        for (name, cause) in [("crun", "is configured"), ("gone", "/none is not installed"), ("vm", "\"containerd\"`")]
        {
            let error = table.resolve(name, false).unwrap_err();
            assert!(error.starts_with(&handler::not_configured(name)) && error.ends_with(cause), "{error}");
        }
        let names: Vec<_> = table.features(false).into_iter().map(|handler| handler.name).collect();
        let is_listed = |name: &str| names.iter().any(|listed| listed == name);
        assert_eq!(["", "runc", "plain", "vm", "crun", "gone"].map(is_listed), [true, true, true, false, false, false]);
        assert_eq!(shim_program("io.containerd.kata-fc.v2").unwrap(), "containerd-shim-kata-fc-v2");
    }
}
