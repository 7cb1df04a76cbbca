//! Adapts [`shoal_document::manifest`], which the node uses too, to the types of the command line.

use super::Manifest;
use crate::failure::Failure;
use shoal_document::manifest;
pub(super) use shoal_document::manifest::kustomize_advice;

/// The objects of a file, and warnings about its content.
#[derive(Debug)]
pub(super) struct ParsedFile {
    pub manifests: Vec<Manifest>,
    pub warnings: Vec<String>,
}

impl ParsedFile {
    pub(super) fn parse(name: &str, bytes: &[u8]) -> Result<Self, Failure> {
        let manifest::ParsedFile { manifests, warnings } = manifest::ParsedFile::parse(name, bytes)?;
        let manifests = manifests.into_iter().map(|manifest::Manifest { object, place }| Manifest { object, place });
        Ok(Self { manifests: manifests.collect(), warnings })
    }
}
