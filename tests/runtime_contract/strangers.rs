//! Images whose authors want more than to be run.

use std::path::PathBuf;

use shoal::runtime::images::Digest;
use shoal::runtime::{ContainerSpec, Image, PullAuth};

use super::registry::{PASSWORD, Registry, USER};
use super::scenarios::{log, output, shell, waited};
use super::{Bed, image};

/// Descriptors that a runtime may have left open when a container starts.
const DESCRIPTORS: std::ops::Range<u32> = 3..24;

/// Takes an image in, once from an archive and once from a registry.
struct Door<'a> {
    bed: &'a Bed,
    registry: Registry,
}

impl Door<'_> {
    fn archive(&self, layers: &[Vec<u8>], diff_ids: &[String]) -> PathBuf {
        let path = self.bed.path("stranger.tar");
        image::write_as(&path, "test.local/stranger:1", layers, diff_ids);
        path
    }

    async fn import(&self, layers: &[Vec<u8>], diff_ids: &[String]) -> Result<Image, String> {
        let imported = self.bed.runtime.import(&self.archive(layers, diff_ids)).await;
        imported.map(|mut images| images.remove(0)).map_err(|error| error.to_string())
    }

    async fn pull(&self, layers: &[Vec<u8>], diff_ids: &[String]) -> Result<Image, String> {
        self.registry.push_from("oci-archive", &self.archive(layers, diff_ids), "mallory/image:1");
        let auth = PullAuth { username: USER.into(), password: PASSWORD.into() };
        let pulled = self.bed.runtime.pull(&self.registry.name("mallory/image:1"), Some(&auth)).await;
        pulled.map_err(|error| error.to_string())
    }

    /// Neither way gives an image, both say why, and nothing is left of it.
    async fn refuses(&self, layers: &[Vec<u8>], diff_ids: &[String], why: &str) {
        let before = self.bed.runtime.images().await.unwrap();
        let mut outcomes = vec![self.import(layers, diff_ids).await];
        if self.bed.has_own_pulls() {
            outcomes.push(self.pull(layers, diff_ids).await);
        }
        for refused in outcomes {
            let error = refused.expect_err(why);
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(self.bed.runtime.images().await.unwrap(), before);
    }
}

fn named(layers: &[&Vec<u8>]) -> Vec<String> {
    layers.iter().map(|layer| Digest::of(layer).to_string()).collect()
}

/// Layers are what they are, not what a configuration calls them.
pub async fn get_no_layer_that_they_only_name(bed: &Bed) {
    // Both providers of cryptography may be linked; the first call decides.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let door = Door { bed, registry: Registry::start(&bed.path("strangers")) };
    let (base, victim, mallory) = (image::layer(), image::file("who", "victim"), image::file("who", "mallory"));
    let lie = [base.clone(), mallory.clone()];

    let pki = ["../../../pki".to_owned(), Digest::of(&mallory).to_string()];
    door.refuses(&lie, &pki, r#""../../../pki" is not a digest"#).await;
    // Before the layer is there, its place is not to be taken; afterwards its content is not to be had.
    door.refuses(&lie, &named(&[&base, &victim]), "but the content is sha256:").await;
    let honest = door.import(&[base.clone(), victim.clone()], &named(&[&base, &victim])).await.unwrap();
    let spec = ContainerSpec { image_id: honest.id, ..shell(bed, "who", "cat /who") };
    assert_eq!(output(bed, &spec).await.1, "victim");
    door.refuses(&lie, &named(&[&base, &victim]), "but the content is sha256:").await;
    bed.runtime.remove_image("test.local/stranger:1").await.unwrap();
}

/// As many layers as builders make.
pub async fn may_have_many_layers(bed: &Bed) {
    let own = |number: u32| image::file(&format!("own/{number}"), "x");
    let layers: Vec<_> = std::iter::once(image::layer()).chain((0..120).map(own)).collect();
    let path = bed.path("many.tar");
    image::write_as(&path, "test.local/many:1", &layers, &named(&layers.iter().collect::<Vec<_>>()));
    let image_id = bed.runtime.import(&path).await.unwrap().remove(0).id;
    let spec = ContainerSpec { image_id, ..shell(bed, "many", "ls /own | wc -l") };
    assert_eq!(output(bed, &spec).await.1, "120\n");
    bed.runtime.remove_image("test.local/many:1").await.unwrap();
}

/// A working directory is in the container, also where it leads through what the runtime has open (CVE-2024-21626).
pub async fn do_not_start_outside(bed: &Bed) {
    let secret = bed.path("secret");
    std::fs::write(&secret, "of the node").unwrap();
    let script =
        format!("for up in . ../../../../../../../../../..; do cat $up{}; done; echo looked", secret.display());
    let mut spec = shell(bed, "outside", &script);
    bed.runtime.create_sandbox(&spec.sandbox).await.unwrap();
    // The test on containerd covers the whole range with the same runc.
    let descriptors = if bed.runtime.name() == "cri" { 7..9 } else { DESCRIPTORS };
    for directory in descriptors.flat_map(|fd| [format!("/proc/self/fd/{fd}"), format!("/open/{fd}")]) {
        spec.working_dir.clone_from(&directory);
        spec.log_path = bed.path(&format!("logs/outside/{}.log", spec.id.attempt));
        if bed.runtime.create(&spec).await.is_ok() && bed.runtime.start(&spec.id).await.is_ok() {
            waited(bed, &spec).await;
            let text = log(&spec).await;
            assert!(text.contains("looked") && !text.contains("of the node"), "{directory}: {text}");
        }
        spec.id.attempt += 1;
    }
    bed.runtime.remove_sandbox("outside").await.unwrap();
}
