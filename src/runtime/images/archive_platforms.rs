//! Finds the platforms of an archive's images without unpacking it.

use std::io::{self, Read};
use std::path::PathBuf;

use serde::Deserialize as _;
use serde_json::Value;

use super::archive::{ARCHIVE_BYTES, FILES};
use super::configuration::DOCUMENT_BYTES;
use super::layer::{decompress, inside};
use super::platform::Platform;
use super::tar_reader;

/// For each image of an archive, the platforms that a node can choose from. An OCI layout counts as one image.
#[derive(Debug, Default)]
pub struct ArchivePlatforms(Vec<Vec<Platform>>);

impl ArchivePlatforms {
    /// Reads the whole archive.
    pub fn read(source: Box<dyn Read>) -> io::Result<Self> {
        let mut configurations = Vec::new();
        let mut docker_images: Vec<PathBuf> = Vec::new();
        tar_reader::each(decompress(source)?.take(ARCHIVE_BYTES), FILES, |entry| {
            let path = inside(&entry.path()?)?;
            let Some(path) = path.filter(|_| entry.size() <= DOCUMENT_BYTES) else { return Ok(()) };
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            // Small layers are not JSON.
            let document: Value = shoal_model::json_text::read(&bytes).unwrap_or_default();
            if path.as_os_str() == "manifest.json" {
                let images = document.as_array().into_iter().flatten();
                docker_images = images.filter_map(|image| image.get("Config")?.as_str().map(PathBuf::from)).collect();
            } else if document.get("rootfs").is_some() {
                let platform = Platform::deserialize(&document).ok().filter(Platform::is_known);
                configurations.extend(platform.map(|platform| (path, platform)));
            }
            Ok(())
        })?;
        if docker_images.is_empty() {
            return Ok(Self(vec![configurations.into_iter().map(|(_, platform)| platform).collect()]));
        }
        configurations.retain(|(path, _)| docker_images.contains(path));
        Ok(Self(configurations.into_iter().map(|(_, platform)| vec![platform]).collect()))
    }

    /// The platform, such as `linux/arm64`, of the first image that a machine of `architecture` cannot run.
    pub fn foreign_to(&self, architecture: &str) -> Option<String> {
        let foreign = self.0.iter().find(|choices| choices.iter().all(|choice| choice.rank(architecture).is_none()));
        foreign?.first().map(Platform::name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn foreign(architectures: &[&str], manifest: Option<&str>) -> Option<String> {
        let mut archive = tar::Builder::new(Vec::new());
        let configuration = |name: &str| format!(r#"{{"architecture":"{name}","os":"linux","rootfs":{{}}}}"#);
        let files = architectures.iter().map(|name| (*name, configuration(name)));
        for (path, text) in files.chain(manifest.map(|text| ("manifest.json", text.to_owned()))) {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
        let bytes = archive.into_inner().unwrap();
        ArchivePlatforms::read(Box::new(io::Cursor::new(bytes))).unwrap().foreign_to("amd64")
    }

    #[test]
    fn an_image_is_foreign_if_none_of_its_platforms_runs() {
        assert_eq!(foreign(&["unknown", "arm64"], None).as_deref(), Some("linux/arm64"));
        assert_eq!(foreign(&["arm64", "amd64"], None), None);
        assert_eq!(foreign(&[], None), None);
        let both = r#"[{"Config":"amd64"},{"Config":"arm64"}]"#;
        assert_eq!(foreign(&["amd64", "arm64"], Some(both)).as_deref(), Some("linux/arm64"));
        assert_eq!(foreign(&["amd64", "arm64"], Some(r#"[{"Config":"amd64"}]"#)), None);
    }
}
