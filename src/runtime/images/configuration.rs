//! Image configurations and manifests as their authors wrote them, and what of them is believed.
//!
//! Both are read here and nowhere else: what comes out has whole digests, and sizes and counts within bounds.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::digest::{Digest, LayerId};
use super::platform::Platform;
use crate::oci::ImageConfig;
use crate::oci::volumes::MAX_VOLUMES;

/// Bytes of a configuration, manifest or index, at most (what registries take, by the OCI distribution specification).
pub const DOCUMENT_BYTES: u64 = 4 << 20;
/// Layers of an image, at most. Builders stop at 127; the kernel's overlayfs at 500.
pub const LAYERS: usize = 256;
/// Indexes inside of indexes, at most.
pub const DEPTH: u32 = 3;
/// Bytes of command line and environment, at most: the kernel starts no program with more (a quarter of its stack).
const RUN_BYTES: usize = 2 << 20;
/// Bytes of `user:group`, at most.
const USER_BYTES: usize = 256;

/// Characters of a complaint that are passed on: it may repeat what it is about.
const SHOWN: usize = 300;

/// What of an image cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// It is not the JSON that it should be, or has something else in the place of a digest.
    #[error("{}", .0.to_string().chars().take(SHOWN).collect::<String>())]
    Unreadable(#[from] serde_json::Error),
    /// More than is taken.
    #[error("it has more than {most} {what}")]
    TooMuch {
        /// Layers, bytes, ...
        what: &'static str,
        /// How much is taken.
        most: usize,
    },
    /// Manifest and configuration are not of one image.
    #[error("its configuration lists {named} layers, but its manifest lists {given}")]
    Layers {
        /// In the configuration.
        named: usize,
        /// In the manifest.
        given: usize,
    },
    /// A field that cannot be given to a program.
    #[error("its {0} contains a NUL byte or an empty name")]
    Field(&'static str),
    /// No configuration.
    #[error("its manifest has no configuration")]
    NoConfiguration,
    /// Not for this machine.
    #[error("no match for platform in manifest: it has no image for linux/{}", architecture())]
    Platform,
}

/// An image's configuration, as far as it is looked at.
#[derive(Debug, Clone)]
pub struct Configuration {
    /// How to run it.
    pub run: ImageConfig,
    /// What its root file system is made of, lowest first.
    pub layers: Vec<LayerId>,
}

impl Configuration {
    /// Reads one.
    pub fn read(bytes: &[u8]) -> Result<Self, Unusable> {
        #[derive(Deserialize)]
        struct Raw {
            config: Option<Map<String, Value>>,
            rootfs: Option<RootFs>,
        }
        #[derive(Deserialize)]
        struct RootFs {
            diff_ids: Option<Vec<LayerId>>,
        }
        let raw: Raw = document(bytes)?;
        let run = run_configuration(raw.config.unwrap_or_default())?;
        at_most("volumes", run.volumes.len(), MAX_VOLUMES)?;
        can_be_run(&run)?;
        let layers = raw.rootfs.and_then(|rootfs| rootfs.diff_ids).unwrap_or_default();
        at_most("layers", layers.len(), LAYERS)?;
        Ok(Self { run, layers })
    }

    /// Each layer beside what the manifest has for it.
    pub fn pair<T>(&self, given: Vec<T>) -> Result<Vec<(LayerId, T)>, Unusable> {
        if given.len() != self.layers.len() {
            return Err(Unusable::Layers { named: self.layers.len(), given: given.len() });
        }
        Ok(self.layers.iter().copied().zip(given).collect())
    }
}

/// Decodes the `config` object as Go does: field names in any case, and `null` for an empty value.
fn run_configuration(raw: Map<String, Value>) -> Result<ImageConfig, Unusable> {
    const FIELDS: [&str; 7] = ["Env", "Entrypoint", "Cmd", "WorkingDir", "User", "StopSignal", "Volumes"];
    let mut fields = Map::new();
    for (key, value) in raw {
        let Some(field) = FIELDS.into_iter().find(|field| field.eq_ignore_ascii_case(&key)) else { continue };
        let value = match value {
            Value::Null => continue,
            Value::Object(paths) if field == "Volumes" => paths.into_iter().map(|(path, _)| path).collect(),
            Value::Array(words) => {
                words.into_iter().map(|word| if word.is_null() { "".into() } else { word }).collect()
            }
            other => other,
        };
        fields.insert(field.to_owned(), value);
    }
    Ok(serde_json::from_value(Value::Object(fields))?)
}

/// Whether a program could be started with it. What it names is looked for where it is used.
fn can_be_run(run: &ImageConfig) -> Result<(), Unusable> {
    let lists = [("environment", &run.env), ("entrypoint", &run.entrypoint), ("command", &run.cmd)];
    let names = [("working directory", &run.working_dir), ("user", &run.user), ("stop signal", &run.stop_signal)];
    let words = lists.into_iter().flat_map(|(field, list)| list.iter().flatten().map(move |word| (field, word)));
    let words = words.chain(names.into_iter().flat_map(|(field, name)| name.iter().map(move |name| (field, name))));
    let words = words.chain(run.volumes.iter().map(|path| ("volume", path)));
    let mut bytes = 0;
    for (field, word) in words {
        if word.contains('\0') || (field == "environment" && word.starts_with('=')) {
            return Err(Unusable::Field(field));
        }
        bytes += word.len();
    }
    at_most("bytes of command line and environment", bytes, RUN_BYTES)?;
    at_most("bytes in the user name", run.user.as_ref().map_or(0, String::len), USER_BYTES)
}

/// A blob that an index or a manifest names.
#[derive(Debug, Clone, Deserialize)]
pub struct Descriptor {
    /// Of its bytes, as they are stored.
    pub digest: Digest,
    /// How many.
    pub size: Option<u64>,
    /// The machine that it is for.
    platform: Option<Platform>,
    /// Notes of whoever wrote it.
    pub annotations: Option<BTreeMap<String, String>>,
}

/// An index, or a manifest: whichever has its fields.
#[derive(Debug, Clone)]
pub enum Manifest {
    /// Further manifests: one a platform, or one an image.
    Index(Vec<Descriptor>),
    /// One image for one platform.
    Image {
        /// Its configuration.
        config: Descriptor,
        /// Its layers' archives, lowest first.
        layers: Vec<Descriptor>,
    },
}

impl Manifest {
    /// Reads one.
    pub fn read(bytes: &[u8]) -> Result<Self, Unusable> {
        #[derive(Deserialize)]
        struct Raw {
            manifests: Option<Vec<Descriptor>>,
            config: Option<Descriptor>,
            layers: Option<Vec<Descriptor>>,
        }
        let raw: Raw = document(bytes)?;
        if let Some(manifests) = raw.manifests.filter(|manifests| !manifests.is_empty()) {
            return Ok(Self::Index(manifests));
        }
        let layers = raw.layers.unwrap_or_default();
        at_most("layers", layers.len(), LAYERS)?;
        Ok(Self::Image { config: raw.config.ok_or(Unusable::NoConfiguration)?, layers })
    }
}

/// The best entry of an index for this machine. An entry without a platform is the last resort, as in containerd.
pub fn for_this_machine(index: &[Descriptor]) -> Result<&Descriptor, Unusable> {
    let rank =
        |entry: &Descriptor| entry.platform.as_ref().map_or(Some(usize::MAX), |found| found.rank(architecture()));
    let ranked = index.iter().filter_map(|entry| Some((rank(entry)?, entry)));
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, entry)| entry).ok_or(Unusable::Platform)
}

/// The platform that the configuration `bytes` names, if a machine of none of `architectures` can run it.
pub fn foreign_platform(bytes: &[u8], architectures: &[&str]) -> Result<Option<String>, Unusable> {
    let platform: Platform = document(bytes)?;
    let is_foreign = platform.is_known() && architectures.iter().all(|machine| platform.rank(machine).is_none());
    Ok(is_foreign.then(|| platform.name()))
}

/// This machine's architecture in the words of images.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn document<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, Unusable> {
    at_most("bytes", bytes.len(), usize::try_from(DOCUMENT_BYTES).unwrap_or(usize::MAX))?;
    Ok(shoal_model::json_text::read(bytes)?)
}

fn at_most(what: &'static str, count: usize, most: usize) -> Result<(), Unusable> {
    if count > most { Err(Unusable::TooMuch { what, most }) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
