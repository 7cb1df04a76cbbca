//! The dashboard's files, as the root package embeds them in the binary.

use std::sync::OnceLock;

/// One file of the bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BundleFile {
    /// The path below `/ui/`, such as `index.html` or `assets/main-X7K2.js`.
    pub path: &'static str,
    /// The content, compressed with gzip.
    pub gzip: &'static [u8],
}

/// The bundle is a constant of the binary, so all nodes of a process share it.
static EMBEDDED: OnceLock<&'static [BundleFile]> = OnceLock::new();

/// Sets the files that this process serves at `/ui/`. `main` calls it once; later calls have no effect.
pub fn install_bundle(files: &'static [BundleFile]) {
    EMBEDDED.get_or_init(|| files);
}

/// Returns the installed files. There are none in a binary that was built without the dashboard.
pub fn installed_bundle() -> &'static [BundleFile] {
    EMBEDDED.get().copied().unwrap_or_default()
}
