//! Volumes: kinds that are gone, and files that would lie over each other.

use std::fmt;

use super::{Warnings, whole_bytes};
use crate::validate::field::Field;

/// In the order in which Kubernetes looks at them.
const FORMER: &[(&str, &str)] = &[
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("ephemeral", ""),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];
/// With how many earlier ones of its volume a file is compared: a hostile pod could have a hundred thousand.
const COMPARED_MAX: usize = 100;

/// A file of a volume, and what it comes from, where the volume has several sources.
#[derive(Debug, Clone, PartialEq, Eq)]
struct File<'v> {
    path: &'v str,
    source: String,
}

impl fmt::Display for File<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{:?}", self.path)?;
        if self.source.is_empty() { Ok(()) } else { write!(f, " ({})", self.source) }
    }
}

/// The volumes of a pod.
pub fn volumes(volumes: &Field, found: &mut Warnings) {
    for volume in volumes.items() {
        let volume = volume.indexed();
        for (kind, why) in FORMER {
            let source = volume.get(kind);
            match *kind {
                _ if !source.is_set() => {}
                "ephemeral" => claim(&source, found),
                _ => found.of(&source, why),
            }
        }
    }
    for volume in volumes.items() {
        let name = volume.get("name").text();
        for (kind, what) in [("configMap", "ConfigMap"), ("secret", "Secret"), ("downwardAPI", "DownwardAPI")] {
            let source = volume.get(kind);
            if source.is_set() {
                overlaps(name, &named(&source, what), files(&source, ""), &mut Vec::new(), found);
            }
        }
        projected(name, &volume.get("projected").get("sources"), found);
    }
}

fn claim(ephemeral: &Field, found: &mut Warnings) {
    let template = ephemeral.get("volumeClaimTemplate");
    let spec = template.get("spec");
    for list in ["requests", "limits"] {
        whole_bytes(&spec.get("resources").get(list).entry("storage"), found);
    }
}

/// `ConfigMap "name"`.
fn named(source: &Field, what: &str) -> String {
    match what {
        "Secret" if source.get("secretName").is_set() => format!("{what} {:?}", source.get("secretName").text()),
        "DownwardAPI" => what.to_owned(),
        _ => format!("{what} {:?}", source.get("name").text()),
    }
}

fn files<'v>(source: &Field<'v, '_>, shown: &str) -> Vec<File<'v>> {
    source.get("items").items().map(|item| file(item.get("path").text(), shown)).collect()
}

fn file<'v>(path: &'v str, source: &str) -> File<'v> {
    File { path: path.trim_end_matches('/'), source: source.to_owned() }
}

fn projected(volume: &str, sources: &Field, found: &mut Warnings) {
    let mut known = Vec::new();
    for source in sources.items() {
        if source.is_empty() {
            found.add(format!("volume {volume:?} (Projected) has no sources provided"));
        }
        overlaps(volume, "Projected", projected_files(&source), &mut known, found);
    }
}

fn projected_files<'v>(source: &Field<'v, '_>) -> Vec<File<'v>> {
    for (kind, what) in [("configMap", "ConfigMap"), ("secret", "Secret"), ("downwardAPI", "DownwardAPI")] {
        let source = source.get(kind);
        if source.get("items").is_set() {
            return files(&source, &named(&source, what));
        }
    }
    let token = source.get("serviceAccountToken");
    if token.is_set() { vec![file(token.get("path").text(), "ServiceAccountToken")] } else { Vec::new() }
}

/// Files at one path, and files where another one needs a directory.
fn overlaps<'v>(volume: &str, what: &str, files: Vec<File<'v>>, known: &mut Vec<File<'v>>, found: &mut Warnings) {
    for file in files {
        if found.is_full() {
            return;
        }
        for other in known.iter().filter(|other| overlap(file.path, other.path)) {
            found.add(format!("volume {volume:?} ({what}): overlapping paths: {file} with {other}"));
        }
        if known.len() < COMPARED_MAX {
            known.push(file);
        }
    }
}

fn overlap(one: &str, other: &str) -> bool {
    let below = |inner: &str, outer: &str| {
        inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    !one.is_empty() && !other.is_empty() && (below(one, other) || below(other, one))
}
