//! Images: their names, where they come from, and (for the `embedded` runtime) where their content lives.
//!
//! What is written in an image comes from strangers. `digest.rs` and `configuration.rs` are the doors: text becomes a
//! digest, a layer's name or a program's environment there or not at all. `reference.rs` reads names; `archive.rs` opens
//! Docker and OCI archives; `registry.rs` talks to registries; `layer.rs` unpacks one layer for overlayfs, `tar_reader.rs`
//! bounds what an archive may ask for; `store.rs` keeps what was unpacked; `toolbox.rs` packs the built-in image from the
//! running binary.

pub mod archive;
pub mod archive_platforms;
pub mod blob;
pub mod configuration;
pub mod digest;
mod entry;
pub mod layer;
mod platform;
pub mod progress;
pub mod reference;
pub mod registry;
pub mod store;
mod tar_reader;
pub mod toolbox;

pub use digest::Digest;
pub use entry::is_opaque;

/// For fuzzing: reads `bytes` as whatever an author, a registry or an archive may send in place of a document or a name.
///
/// # Panics
/// Where something comes out that must not.
pub fn fuzz(bytes: &[u8]) {
    if let Ok(configuration) = configuration::Configuration::read(bytes) {
        for layer in &configuration.layers {
            let name = layer.0.hex();
            assert!(name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit()), "a layer's directory is {name:?}");
        }
        assert!(configuration.pair(vec![(); configuration.layers.len() + 1]).is_err());
    }
    if let Ok(configuration::Manifest::Index(index)) = configuration::Manifest::read(bytes) {
        let _ = configuration::for_this_machine(&index);
    }
    if let Some(name) = std::str::from_utf8(bytes).ok().and_then(|text| reference::normalize(text).ok()) {
        assert_eq!(reference::normalize(&name).as_ref(), Ok(&name), "a full name means itself");
    }
}
