//! Labels and object names. A changed name would detach deployed projects from their volumes.

/// On every object and pod: the [`object_name`] of the project.
pub const PROJECT_LABEL: &str = "compose.shoal.dev/project";
/// On the objects and pods of one service: its [`object_name`].
pub const SERVICE_LABEL: &str = "compose.shoal.dev/service";
/// On a Job, whose spec is immutable: the digest of that spec.
pub const DIGEST_ANNOTATION: &str = "compose.shoal.dev/digest";
/// On a PersistentVolumeClaim that replaces a bind-mounted directory, which `down -v` must keep.
pub const BIND_ANNOTATION: &str = "compose.shoal.dev/bind";
/// The Compose label with the public host names of a service.
pub const HOST_LABEL: &str = "shoal.dev/host";
/// The Compose label with the container port behind those host names.
pub(super) const PORT_LABEL: &str = "shoal.dev/port";

/// Leaves space for a suffix within the 63 bytes of a DNS label.
const MAX_NAME_BYTES: usize = 52;

/// An RFC 1035 label for any name. A name that has to change gets a digest, so that `a_b` and `a-b` stay distinct.
pub fn object_name(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    let starts_with_letter = |text: &str| text.starts_with(|first: char| first.is_ascii_lowercase());
    if is_dns_label(name) && starts_with_letter(name) && name.len() <= MAX_NAME_BYTES {
        return lower;
    }
    let words: Vec<_> = lower.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut stem = words.join("-");
    if !starts_with_letter(&stem) {
        stem.insert(0, 'x');
    }
    stem.truncate(MAX_NAME_BYTES - 9);
    format!("{stem}-{}", digest(name))
}

/// The reference under which the image of a service with `build` is pushed.
pub fn built_image(namespace: &str, project: &str, service: &str) -> String {
    format!("shoal.local/{namespace}/{}:latest", object_name(&format!("{project}-{service}")))
}

/// The name of an object that the user creates.
pub(super) fn external_name(name: &str) -> String {
    if is_dns_name(name) { name.to_owned() } else { object_name(name) }
}

/// The 32-bit FNV-1a hash, in hexadecimal.
pub(super) fn digest(text: &str) -> String {
    let hash = text.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{hash:08x}")
}

pub(super) fn is_dns_label(name: &str) -> bool {
    is_label_value(name) && !name.contains(|c: char| c.is_ascii_uppercase() || c == '_' || c == '.')
}

pub(super) fn is_dns_name(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_dns_label)
}

pub(super) fn is_annotation_key(key: &str) -> bool {
    key.split_once('/').map_or(is_label_value(key), |(prefix, name)| is_dns_name(prefix) && is_label_value(name))
}

fn is_label_value(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    text.len() <= 63
        && text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.chars().all(|c| is_alphanumeric(c) || "-_.".contains(c))
}
