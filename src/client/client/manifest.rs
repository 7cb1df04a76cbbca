//! Reads manifests as kubectl does, and records the file and line of each object.
//!
//! `source` expands the arguments of `--filename` and loads their bytes. `objects` extracts the objects of one file.

mod objects;
mod source;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use serde_json::Value;

use self::objects::ParsedFile;
use super::resources::text;
use super::warnings;
use crate::arguments::ClientFlags;
use crate::arguments::manifests::ManifestFlags;
use crate::failure::Failure;
use shoal_document::pointer;

/// An object and its location.
#[derive(Debug, Clone, PartialEq)]
pub struct Manifest {
    /// The object.
    pub object: Value,
    /// `FILE:LINE`.
    pub place: String,
}

impl Manifest {
    /// Whether the object is a CustomResourceDefinition.
    pub fn is_crd(&self) -> bool {
        pointer::text(&self.object, "/kind") == "CustomResourceDefinition"
            && pointer::text(&self.object, "/apiVersion").starts_with("apiextensions.k8s.io/")
    }

    /// Whether this is a CustomResourceDefinition that serves the `apiVersion` and `kind` of `other`.
    pub fn defines(&self, other: &Self) -> bool {
        let Some((group, version)) = pointer::text(&other.object, "/apiVersion").split_once('/') else { return false };
        let serves = |entry: &Value| pointer::text(entry, "/name") == version && pointer::at(entry, "/served") == true;
        self.is_crd()
            && pointer::text(&self.object, "/spec/group") == group
            && pointer::text(&self.object, "/spec/names/kind") == pointer::text(&other.object, "/kind")
            && pointer::list(&self.object, "/spec/versions").iter().any(serves)
    }

    /// Prints a warning if the object names another namespace than `--namespace`. The object's namespace is used.
    pub fn warn_of_other_namespace(&self, flags: &ClientFlags) {
        let own = text(&self.object, "/metadata/namespace");
        if let Some(flag) = flags.namespace.as_ref().filter(|flag| !own.is_empty() && **flag != own) {
            warnings::print(&format!(
                "{}: the object's namespace {own:?} does not match --namespace {flag:?}; using {own:?}",
                self.place
            ));
        }
    }
}

/// Reads the objects of files, directories, URLs and `-` (standard input), and prints warnings about ambiguous content.
///
/// # Errors
/// If a source cannot be read, is malformed, or contains something that is not an object. The message names file and line.
pub async fn read(arguments: &[PathBuf], flags: &ManifestFlags) -> Result<Vec<Manifest>, Failure> {
    if let Some(directory) = &flags.kustomize {
        return Err(Failure::usage(objects::kustomize_advice(directory)));
    }
    let mut manifests = Vec::new();
    for source in source::expand(arguments, flags.recursive)? {
        let name = source.to_string();
        let bytes = source.load().await.map_err(|failure| failure.context(&name))?;
        let file = ParsedFile::parse(&name, &bytes)?;
        file.warnings.iter().for_each(|warning| warnings::print(warning));
        manifests.extend(file.manifests);
    }
    if manifests.is_empty() {
        let has_directory = !flags.recursive && arguments.iter().any(|path| path.is_dir());
        let advice =
            if has_directory { "; only .yaml, .yml and .json files are read, and subdirectories need -R" } else { "" };
        return Err(Failure::new(format!("no objects found in the given manifests{advice}")));
    }
    Ok(manifests)
}

/// Parses manifests that are built into the binary. `name` stands for the file in errors.
///
/// # Errors
/// If the text is malformed.
pub fn parse(name: &str, text: &str) -> Result<Vec<Manifest>, Failure> {
    Ok(ParsedFile::parse(name, text.as_bytes())?.manifests)
}

/// Pairs each manifest with the CustomResourceDefinition among `manifests` that defines its kind, if there is one.
/// The order is kept, except that a custom resource that precedes its definition moves to the end.
pub fn with_definitions(manifests: &[Manifest]) -> Vec<(&Manifest, Option<&Manifest>)> {
    let definitions: Vec<_> = manifests.iter().enumerate().filter(|(_, manifest)| manifest.is_crd()).collect();
    let (mut ordered, mut deferred) = (Vec::new(), Vec::new());
    for (index, manifest) in manifests.iter().enumerate() {
        match definitions.iter().find(|(_, definition)| definition.defines(manifest)) {
            Some(&(defined_at, definition)) if defined_at > index => deferred.push((manifest, Some(definition))),
            found => ordered.push((manifest, found.map(|&(_, definition)| definition))),
        }
    }
    ordered.extend(deferred);
    ordered
}
