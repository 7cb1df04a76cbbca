//! Plans the copy of k3s' `registries.yaml`, which Shoal reads as it is, out of the directories that `k3s-uninstall.sh` deletes.

use crate::objects::{ClusterObjects, of_resource};
use serde_json::Value;
use shoal_kube::json::{at, text};

/// The default location of the file in k3s.
pub const K3S_FILE: &str = "/etc/rancher/k3s/registries.yaml";
/// The default location of the file in Shoal.
pub const SHOAL_FILE: &str = "/etc/shoal/registries.yaml";
/// Each directory that `k3s-uninstall.sh` deletes, and the directory for the TLS files from it.
const DIRECTORIES: [(&str, &str); 2] =
    [("/etc/rancher/k3s/", "/etc/shoal/registry-tls/"), ("/var/lib/rancher/k3s/", "/etc/shoal/registry-tls/data/")];

/// A `registries.yaml` that does not depend on the directories of k3s.
pub struct RelocatedRegistries {
    /// The new content. It can contain passwords.
    pub content: String,
    /// The old and new path of each TLS file to copy.
    pub tls_files: Vec<(String, String)>,
}

/// Changes the paths of TLS files. The text is edited in place, so comments and numeric passwords keep their spelling.
pub fn relocate(original: &str) -> Result<RelocatedRegistries, String> {
    let mut content = original.to_owned();
    let mut tls_files = Vec::new();
    let mut expected = Vec::new();
    for old in tls_paths(original)? {
        let moved = DIRECTORIES.iter().find_map(|&(from, to)| old.strip_prefix(from).map(|rest| format!("{to}{rest}")));
        match moved {
            Some(new) if !new.contains("/../") => {
                content = content.replace(&old, &new);
                expected.push(new.clone());
                tls_files.push((old, new));
            }
            Some(_) => return Err(format!("the path {old:?} contains \"..\"")),
            None => expected.push(old),
        }
    }
    if tls_paths(&content)? != expected {
        return Err("the paths of its TLS files cannot be replaced".to_owned());
    }
    Ok(RelocatedRegistries { content, tls_files })
}

/// The path of `registries.yaml` on the source's nodes; `None` if the source is not k3s.
pub fn source_path(source: &ClusterObjects) -> Option<&str> {
    let mut path = None;
    for (_, node) in of_resource(source, "nodes") {
        // A JSON list of strings, in which k3s has split each flag from its value.
        let arguments = at(node, "/metadata/annotations").get("k3s.io/node-args").and_then(Value::as_str);
        let custom = arguments.unwrap_or_default().split('"').skip_while(|word| *word != "--private-registry").nth(2);
        if custom.is_some() {
            return custom;
        }
        if arguments.is_some() || text(node, "/status/nodeInfo/kubeletVersion").contains("+k3s") {
            path = Some(K3S_FILE);
        }
    }
    path
}

fn tls_paths(content: &str) -> Result<Vec<String>, String> {
    let (documents, _) = shoal_document::config::read_up_to::<Value>(content, 1)?;
    let configs = documents.first().and_then(|document| at(&document.value, "/configs").as_object());
    let mut paths = Vec::new();
    for (_, config) in configs.into_iter().flatten() {
        paths.extend(["/tls/ca_file", "/tls/cert_file", "/tls/key_file"].map(|field| text(config, field).to_owned()));
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::object_key;
    use serde_json::json;

    #[test]
    fn registries_tls_files_move_only_out_of_the_directories_of_k3s() {
        let file = |path: &str| {
            format!("configs:\n  a.test:\n    auth: {{password: 0123}}\n    tls:\n      ca_file: {path}\n")
        };
        for (old, new) in [
            ("/etc/rancher/k3s/ca.crt", Some("/etc/shoal/registry-tls/ca.crt")),
            ("/var/lib/rancher/k3s/a/ca.crt", Some("/etc/shoal/registry-tls/data/a/ca.crt")),
            ("/etc/ssl/ca.crt", Some("/etc/ssl/ca.crt")),
            ("/etc/rancher/k3s/../ca.crt", None),
            (r#""/etc/rancher/k3s/\x61.crt""#, None),
            ("[", None),
        ] {
            assert_eq!(relocate(&file(old)).ok().map(|relocated| relocated.content), new.map(file), "{old}");
        }
    }

    #[test]
    fn registries_path_follows_the_arguments_of_k3s() {
        for (arguments, expected) in [
            (None, None),
            (Some(r#"["server"]"#), Some(K3S_FILE)),
            (Some(r#"["server","--private-registry","/srv/r.yaml"]"#), Some("/srv/r.yaml")),
        ] {
            let node = json!({ "metadata": { "annotations": { "k3s.io/node-args": arguments } } });
            assert_eq!(source_path(&ClusterObjects::from([(object_key("nodes", "", "a"), node)])), expected);
        }
    }
}
