//! A push: asks which layers the cluster lacks, sends them, and commits the tag.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use http::Method;
use serde::Serialize;
use serde_json::{Value, json};

use super::archive::index::{Extent, TarIndex};
use super::archive::{self, ArchivedImage};
use super::arguments::PushFlags;
use super::manage::{call, explain, join};
use super::name::{self, TypedName};
use super::progress::{self, ProgressLine};
use super::source::PushSource;
use super::upload::Uploader;
use crate::arguments::ClientFlags;
use crate::client::resources::{items, text};
use crate::client::{self, Session, warnings};
use crate::failure::Failure;
use shoal_model::SharedSort as _;

const CONCURRENT_LAYERS: usize = 3;
/// Attempts after a temporary failure. Each sends only what is still missing.
const MAX_ATTEMPTS: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// An image that the cluster has stored.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Pushed {
    /// `shoal.local/NAMESPACE/NAME:TAG`
    pub reference: String,
    /// The digest of the manifest.
    pub digest: String,
    sent_layers: usize,
    sent_bytes: u64,
}

/// Runs `shoal image push`. `data` is the data directory of a local node.
pub async fn run_push(flags: &PushFlags, data: Option<&str>) -> Result<ExitCode, Failure> {
    let cluster = flags.cluster.with_data(data);
    let namespace = client::load_config(&cluster).await?.default_namespace;
    let pushed = push(&cluster, &namespace, &PushSource::find(&flags.source)?, flags.name.as_deref()).await?;
    if flags.output.is_json() {
        std::println!("{:#}", serde_json::to_value(&pushed)?);
    } else {
        println!("{}", pushed.reference);
    }
    Ok(ExitCode::SUCCESS)
}

/// Pushes an image, and shows the progress on standard error.
pub async fn push(
    flags: &ClientFlags,
    namespace: &str,
    source: &PushSource,
    name: Option<&str>,
) -> Result<Pushed, Failure> {
    let session = Session::open(flags).await?;
    let (archive, images) = read(source).await?;
    let name = name.or(match source {
        PushSource::Local { image, .. } if !name::is_image_id(image) => Some(name::shorten(image)),
        _ => None,
    });
    let (name, platforms) = select(&images, name)?;
    let name = TypedName::parse(name, flags.namespace.as_deref(), namespace)?;
    let uploader = Uploader::new(&client::load_config(flags).await?, archive)?;
    let mut transfer = ImageTransfer { session, uploader, name, sent: BTreeMap::new() };
    let mut attempts = 1;
    loop {
        match transfer.attempt(&platforms).await {
            Ok(pushed) => return Ok(pushed),
            Err(error) if attempts < MAX_ATTEMPTS && is_temporary(&error) => attempts += 1,
            Err(error) => {
                let action = format!("failed to push {}:{}", transfer.name.repository(), transfer.name.tag());
                return Err(explain(&transfer.session, error).context(&action));
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn read(source: &PushSource) -> Result<(TarIndex, Vec<ArchivedImage>), Failure> {
    let (label, source) = (source.describe(), source.clone());
    let reading = tokio::task::spawn_blocking(move || {
        let archive = TarIndex::new(source.open()?)?;
        archive::images(&archive).map(|images| (archive, images))
    });
    let result = ProgressLine::default().show_during(reading, async || Some(format!("reading {label}"))).await?;
    result.map_err(|error| Failure::new(format!("cannot read {label}: {error}")))
}

/// Returns the name in the cluster, and the platforms of the one image that is meant.
fn select<'a>(
    images: &'a [ArchivedImage],
    name: Option<&'a str>,
) -> Result<(&'a str, Vec<&'a ArchivedImage>), Failure> {
    let names = |image: &'a ArchivedImage| image.names.iter().map(|full| name::shorten(full));
    let wanted = name.map(|name| name::with_tag(name::shorten(name)));
    let mut chosen: Vec<_> =
        images.iter().filter(|image| names(image).any(|name| Some(name) == wanted.as_deref())).collect();
    if chosen.is_empty() {
        chosen.extend(images);
    }
    // An index has one image for each version of Windows.
    if chosen.iter().any(|image| image.platform.starts_with("linux/")) {
        chosen.retain(|image| image.platform.starts_with("linux/"));
    }
    // A 64-bit node also accepts the 32-bit images, which an index may list first.
    chosen.shared_sort_by_key(|image| !image.platform.contains("64"));
    // The platforms of one image have a name in common.
    let own_name = chosen.iter().copied().flat_map(names).next();
    let has_own_name = |image: &ArchivedImage| {
        images.iter().any(|same| same.config == image.config && names(same).any(|name| Some(name) == own_name))
    };
    let differ =
        |one: &ArchivedImage, other: &ArchivedImage| one.platform == other.platform && one.config != other.config;
    let is_other = |image: &ArchivedImage| !image.names.is_empty() && !has_own_name(image);
    if chosen.iter().any(|one| is_other(one) || chosen.iter().any(|other| differ(one, other))) {
        let all = images.iter().flat_map(names).collect::<Vec<_>>().join(", ");
        return Err(Failure::new(format!("the archive has several images ({all}); name one, or export only one")));
    }
    let name = name.or_else(|| images.iter().flat_map(names).next());
    Ok((
        name.ok_or_else(|| Failure::usage("the image has no name; give one: shoal image push SOURCE NAME:TAG"))?,
        chosen,
    ))
}

struct ImageTransfer {
    session: Session,
    uploader: Uploader,
    name: TypedName,
    /// The sizes of the layers that were missing in any attempt.
    sent: BTreeMap<String, u64>,
}

impl ImageTransfer {
    async fn attempt(&mut self, platforms: &[&ArchivedImage]) -> Result<Pushed, kube::Error> {
        let (image, checked) = self.check(platforms).await?;
        let mut missing: BTreeMap<_, _> =
            image.layers.iter().map(|layer| (layer.digest.as_str(), layer.extent)).collect();
        let layers = missing.len();
        missing.retain(|digest, _| items(&checked, "missing").iter().any(|item| item == digest));
        self.sent.extend(missing.iter().map(|(digest, extent)| ((*digest).to_owned(), extent.size)));
        self.upload(&missing).await?;
        let describe = async || Some(format!("{}: storing", self.name.name));
        let stored = ProgressLine::default().show_during(self.post("", image), describe).await?;

        let (reference, sent_layers, sent_bytes) =
            (text(&stored, "/reference"), self.sent.len(), self.sent.values().sum());
        let (size, nodes) = (progress::size(sent_bytes), join(&stored, "nodes"));
        eprintln!(
            "{}:{}: sent {sent_layers} of {layers} layers ({size}B); stored on {nodes}",
            self.name.name,
            self.name.tag()
        );
        if platforms.iter().any(|other| other.platform != image.platform) {
            warnings::print(&format!("a tag holds one platform; only {} was pushed", image.platform));
        }
        Ok(Pushed { reference, digest: text(&stored, "/digest"), sent_layers, sent_bytes })
    }

    /// Returns the first platform that the cluster accepts. A namespace user cannot list the nodes' architectures.
    async fn check<'a>(&self, platforms: &[&'a ArchivedImage]) -> Result<(&'a ArchivedImage, Value), kube::Error> {
        let mut refusal = kube::Error::Service("the archive contains no image".into());
        for image in platforms {
            match self.post("/check", image).await {
                Err(kube::Error::Api(status)) if [400, 422].contains(&status.code) => {
                    refusal = kube::Error::Api(status);
                }
                result => return Ok((image, result?)),
            }
        }
        Err(refusal)
    }

    async fn post(&self, suffix: &str, image: &ArchivedImage) -> Result<Value, kube::Error> {
        let body = json!({ "name": self.name.name, "tag": self.name.tag(), "manifest": image.manifest(), "config": image.config });
        call(&self.session, Method::POST, &(name::collection_path(&self.name.namespace) + suffix), Some(&body)).await
    }

    async fn upload(&self, layers: &BTreeMap<&str, Extent>) -> Result<(), kube::Error> {
        let (sent, total) = (Arc::new(AtomicU64::new(0)), layers.values().map(|extent| extent.size).sum());
        let collection = name::collection_path(&self.name.namespace);
        let uploads = futures::stream::iter(layers).map(async |(digest, extent)| {
            self.uploader.put(&format!("{collection}/blobs/{digest}"), *extent, &sent).await
        });
        let describe = async || {
            Some(format!("{}: sending {}", self.name.name, progress::fraction(sent.load(Ordering::Relaxed), total)))
        };
        ProgressLine::default().show_during(uploads.buffer_unordered(CONCURRENT_LAYERS).try_collect(), describe).await
    }
}

fn is_temporary(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => [408, 409, 429, 502, 503, 504].contains(&status.code),
        kube::Error::HyperError(_) | kube::Error::Service(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_selects_the_platforms_of_one_image_with_64_bits_first() {
        // Each image is NAME,PLATFORM,CONFIG.
        for (archive, name, expected) in [
            ("a:1,linux/arm/v5,x a:1,linux/arm64,y", None, Some("a:1 yx")),
            ("a:1,windows/amd64,x a:1,windows/amd64,y a:1,linux/amd64,z", None, Some("a:1 z")),
            ("a:1,linux/amd64,x a:2,linux/amd64,x", Some("c"), Some("c xx")),
            ("a:1,linux/arm64,x b:1,linux/amd64,y", None, None),
            ("a:1,linux/amd64,x b:1,linux/amd64,y", Some("c"), None),
            ("a:1,linux/amd64,x b:1,linux/amd64,y", Some("b:1"), Some("b:1 y")),
        ] {
            let image = |text: &str| {
                let mut parts = text.split(',');
                let [name, platform, config] = std::array::from_fn(|_| parts.next().unwrap().to_owned());
                ArchivedImage { names: vec![name], platform, config, ..ArchivedImage::default() }
            };
            let images: Vec<_> = archive.split(' ').map(image).collect();
            let selected = select(&images, name).ok().map(|(name, chosen)| {
                format!("{name} {}", chosen.iter().map(|image| image.config.as_str()).collect::<String>())
            });
            assert_eq!(selected.as_deref(), expected, "{archive}");
        }
    }
}
