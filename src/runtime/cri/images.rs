//! The images of a CRI runtime: lookups, pulls, imports and the sandbox image.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::Mutex as AsyncMutex;

use super::client::{CallError, CriClient, blocking, io_failure};
use super::config::image_by_id;
use super::image_names::{ImageNames, NameTable};
use super::import::ServedImage;
use super::messages::containers::ListContainersResponse;
use super::messages::images::{
    AuthConfig, CriImage, ImageRequest, ImageSpec, ImageStatusResponse, ListImagesResponse, PullImageRequest,
};
use super::messages::runtime::TextResponse;
use crate::images::Digest;
use crate::images::archive::ImageParts;
use crate::images::reference::{Reference, normalize};
use crate::images::registry::Registries;
use crate::temporary::Temporary;
use crate::{Error, Image, PullAuth, directory};
use shoal_model::SharedSort as _;

/// The runtime reports no progress, so the limit has to cover a large image on a slow link.
const PULL_TIMEOUT: Duration = Duration::from_hours(6);
/// The limit for a pull from loopback.
const IMPORT_TIMEOUT: Duration = Duration::from_mins(30);
/// The repositories of the loopback registry.
const IMPORT_REPOSITORY: &str = "shoal-import";
const SANDBOX_REPOSITORY: &str = "shoal-pause";
const SANDBOX_TAG: &str = "1";

pub struct CriImages {
    client: CriClient,
    registries: Arc<Registries>,
    names: ImageNames,
    scratch: PathBuf,
    import_port: u16,
    /// Imports share the port and the scratch directory.
    importing: AsyncMutex<()>,
}

impl CriImages {
    /// `root` is an existing directory for the names and for unpacked archives.
    pub fn new(client: CriClient, registries: Arc<Registries>, root: &Path, import_port: u16) -> Self {
        let scratch = root.join("scratch");
        // A crash may have left it. If it stays, the next import reports why.
        let _ = directory::remove(&scratch);
        let names = ImageNames::new(root.join("image-names.json"));
        Self { client, registries, names, scratch, import_port, importing: AsyncMutex::default() }
    }

    /// The name of the sandbox image that the node can provide.
    pub fn sandbox_image(&self) -> String {
        sandbox_image(self.import_port)
    }

    /// Leaves out pinned images and sandbox images, so that the node never removes them.
    pub async fn list(&self, runtime_sandbox_image: Option<&str>) -> Result<Vec<Image>, Error> {
        let response: ListImagesResponse = self.client.query("ImageService/ListImages", &()).await?;
        let hidden = [Some(self.sandbox_image()), runtime_sandbox_image.and_then(|name| normalize(name).ok())];
        let is_hidden = |image: &CriImage| {
            let has = |name: &String| image.repo_tags.contains(name) || image.repo_digests.contains(name);
            image.pinned || hidden.iter().flatten().any(has)
        };
        let names = self.names.read()?;
        let images = response.images.into_iter().filter(|image| !is_hidden(image));
        let mut images: Vec<_> = images.map(|image| convert(image, &names)).collect();
        images.shared_sort_by(|one, other| one.id.cmp(&other.id));
        Ok(images)
    }

    pub async fn find(&self, reference: &str) -> Result<Option<Image>, Error> {
        let names = self.names.read()?;
        if reference.parse::<Digest>().is_ok() {
            return self.status(image_by_id(reference), &names).await;
        }
        let Ok(name) = normalize(reference) else { return Ok(None) };
        if let Some(id) = names.get(&name) {
            if let Some(image) = self.status(image_by_id(id), &names).await? {
                return Ok(Some(image));
            }
            // Another client of the runtime has removed it.
            self.names.update(|names| names.retain(|_, known| known != id))?;
        }
        self.status(ImageSpec::new(name), &self.names.read()?).await
    }

    /// Tries the pod's credentials and then the node's, as a kubelet does.
    pub async fn pull(&self, reference: &str, auth: Option<&PullAuth>) -> Result<Image, Error> {
        let parsed = Reference::parse(reference)?;
        let name = parsed.to_string();
        // That port may be serving the pushed image of another namespace.
        if ["127.0.0.1", "localhost"].iter().any(|host| parsed.registry == format!("{host}:{}", self.import_port)) {
            let reason = "the port is reserved by `cri.import_port`".to_owned();
            return Err(Error::Pull { reference: reference.to_owned(), reason });
        }
        let mut first_failure = None;
        for credentials in self.registries.credentials_for(&parsed, auth).await? {
            match self.request_pull(&name, credentials.map(auth_config), PULL_TIMEOUT).await {
                Ok(pulled) => {
                    self.names.update(|names| drop(names.remove(&name)))?;
                    let image = self.status(ImageSpec::new(pulled), &self.names.read()?).await?;
                    return image.ok_or_else(|| Error::System(format!("image {name} is missing after its pull")));
                }
                Err(error) => drop(first_failure.get_or_insert(error.to_string())),
            }
        }
        let reason = first_failure.unwrap_or_default();
        let is_denied = reason.to_ascii_lowercase().contains("unauthorized");
        let reason = if is_denied { format!("authorization failed: {reason}") } else { reason };
        Err(Error::Pull { reference: reference.to_owned(), reason })
    }

    pub async fn import(&self, archive: &Path) -> Result<Vec<Image>, Error> {
        let _alone = self.importing.lock().await;
        let scratch = self.make_scratch()?;
        let action = format!("import {}", archive.display());
        let source = archive.to_owned();
        let target = scratch.path.clone();
        let mut imported = Vec::new();
        for image in blocking(&action, move || ServedImage::read_archive(&source, &target)).await? {
            imported.push(self.import_served(&image, &action).await?);
        }
        Ok(imported)
    }

    pub async fn import_parts(&self, parts: ImageParts) -> Result<Image, Error> {
        let _alone = self.importing.lock().await;
        let action = format!("import {}", parts.references.join(", "));
        self.import_served(&blocking(&action, move || ServedImage::new(parts)).await?, &action).await
    }

    async fn import_served(&self, image: &ServedImage, action: &str) -> Result<Image, Error> {
        let id = image.id();
        // By digest, so that the runtime verifies the content, whichever process serves it.
        let name = format!("127.0.0.1:{}/{IMPORT_REPOSITORY}@{}", self.import_port, image.digest());
        self.transfer(image, &name).await.map_err(|cause| io_failure(action, &cause))?;
        self.names.update(|names| names.extend(image.references.iter().map(|name| (name.clone(), id.clone()))))?;
        self.find(&id).await?.ok_or_else(|| io_failure(action, &"the runtime lacks the image"))
    }

    /// Gives the runtime the built-in sandbox image unless it has it.
    pub async fn ensure_sandbox_image(&self, binary: &Path, programs: &[&str]) -> Result<(), Error> {
        let name = self.sandbox_image();
        if self.find(&name).await?.is_some() {
            return Ok(());
        }
        let _alone = self.importing.lock().await;
        if self.find(&name).await?.is_some() {
            return Ok(());
        }
        let action = "import the sandbox image";
        let binary = binary.to_owned();
        let programs: Vec<String> = programs.iter().map(|name| (*name).to_owned()).collect();
        let mut image = blocking(action, move || ServedImage::pack_sandbox_image(&binary, &programs)).await?;
        image.tag = Some(SANDBOX_TAG);
        self.transfer(&image, &name).await.map_err(|cause| io_failure(action, &cause))
    }

    /// An image that a container of any client uses is kept. containerd removes all names of an image at once.
    pub async fn remove(&self, reference: &str) -> Result<(), Error> {
        let image = self.find(reference).await?.ok_or_else(|| Error::NotFound(format!("image {reference}")))?;
        let name = normalize(reference).ok().filter(|name| image.references.contains(name));
        let name = name.filter(|_| image.references.len() > 1);
        if let Some(name) = &name
            && self.names.read()?.contains_key(name)
        {
            return self.names.update(|names| drop(names.remove(name)));
        }
        if self.is_in_use(&image).await? {
            return Err(Error::System(format!("failed to remove image {reference}: a container uses it")));
        }
        let target = name.map_or_else(|| image_by_id(&image.id), ImageSpec::new);
        self.client.change_if_present("ImageService/RemoveImage", &ImageRequest { image: Some(target) }).await?;
        if self.find(&image.id).await?.is_none() {
            self.names.update(|names| names.retain(|_, id| *id != image.id))?;
        }
        Ok(())
    }

    async fn is_in_use(&self, image: &Image) -> Result<bool, Error> {
        let all: ListContainersResponse = self.client.query("RuntimeService/ListContainers", &()).await?;
        let is_it = |name: &String| with_algorithm(name) == image.id || image.digests.contains(name);
        Ok(all.containers.iter().any(|container| {
            let requested = container.image.as_ref().map(|spec| &spec.image);
            [&container.image_id, &container.image_ref].into_iter().chain(requested).any(is_it)
        }))
    }

    /// Serves `image` for as long as the runtime pulls it.
    async fn transfer(&self, image: &ServedImage, name: &str) -> Result<(), String> {
        let port = self.import_port;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(|error| format!("cannot listen on `cri.import_port` {port}: {error}"))?;
        tokio::select! {
            pulled = self.request_pull(name, None, IMPORT_TIMEOUT) => pulled.map(drop).map_err(|error| match error {
                CallError::Rejected(cause) => {
                    format!("{cause}; the CRI runtime must allow plain HTTP for the registry 127.0.0.1:{port}")
                }
                other => other.to_string(),
            }),
            error = image.serve(&listener) => Err(error.to_string()),
        }
    }

    /// Returns the runtime's reference to the image.
    async fn request_pull(&self, name: &str, auth: Option<AuthConfig>, timeout: Duration) -> Result<String, CallError> {
        let request = PullImageRequest { image: Some(ImageSpec::new(name.to_owned())), auth };
        Ok(self.client.call::<TextResponse>("ImageService/PullImage", &request, timeout).await?.text)
    }

    async fn status(&self, image: ImageSpec, names: &NameTable) -> Result<Option<Image>, Error> {
        let response: ImageStatusResponse =
            self.client.query("ImageService/ImageStatus", &ImageRequest { image: Some(image) }).await?;
        Ok(response.image.map(|image| convert(image, names)))
    }

    fn make_scratch(&self) -> Result<Temporary, Error> {
        let made = directory::remove(&self.scratch).and_then(|()| Temporary::make(self.scratch.clone()));
        made.map_err(|error| io_failure(&format!("create {}", self.scratch.display()), &error))
    }
}

/// Whether the runtime has an image of this name.
pub async fn exists(client: &CriClient, name: &str) -> Result<bool, Error> {
    let request = ImageRequest { image: Some(ImageSpec::new(name.to_owned())) };
    Ok(client.query::<ImageStatusResponse>("ImageService/ImageStatus", &request).await?.image.is_some())
}

/// The name under which a node serves its sandbox image.
pub fn sandbox_image(import_port: u16) -> String {
    format!("127.0.0.1:{import_port}/{SANDBOX_REPOSITORY}:{SANDBOX_TAG}")
}

/// An imported image gets no digest, because no registry could deliver it again.
fn convert(image: CriImage, names: &NameTable) -> Image {
    let id = with_algorithm(&image.id);
    let mut references: Vec<_> = image.repo_tags.into_iter().filter(|tag| !names.contains_key(tag)).collect();
    references.extend(names.iter().filter(|(_, known)| **known == id).map(|(name, _)| name.clone()));
    references.sort();
    let import_marker = format!("/{IMPORT_REPOSITORY}@");
    let is_import = |digest: &String| digest.starts_with("127.0.0.1:") && digest.contains(&import_marker);
    let mut digests: Vec<_> = image.repo_digests.into_iter().filter(|digest| !is_import(digest)).collect();
    digests.sort();
    let user = image.uid.map_or(image.username, |uid| uid.value.to_string());
    Image { id, references, digests, size_bytes: image.size, user }
}

/// CRI-O reports IDs without `sha256:`.
fn with_algorithm(id: &str) -> String {
    if id.contains(':') { id.to_owned() } else { format!("sha256:{id}") }
}

fn auth_config(auth: PullAuth) -> AuthConfig {
    if auth.username.is_empty() {
        return AuthConfig { identity_token: auth.password, ..AuthConfig::default() };
    }
    AuthConfig { username: auth.username, password: auth.password, identity_token: String::new() }
}
