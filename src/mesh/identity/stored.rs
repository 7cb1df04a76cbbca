//! The parts of an identity on disk: read, judged, made where they are missing, written.

use std::path::Path;

use super::issue::{Leaf, SigningAuthority};
use super::{Bundle, Credential, Error, Lifetimes, files, inspect, renewal_due};
use shoal_model::{NodeId, Timestamp};

pub const AUTHORITIES: &str = "authorities.crt";
pub const NODE: &str = "node.pem";
pub const API: &str = "api.pem";
pub const DAMAGED_KEY: &str = "ca-damaged.key";
pub const DAMAGED_CERTIFICATE: &str = "ca-damaged.crt";
const KEY_BEGINS: &str = "-----BEGIN PRIVATE KEY-----";

pub fn has_authority(dir: &Path) -> bool {
    dir.join("ca.crt").exists() || dir.join("ca.key").exists()
}

/// The authority's certificate on a node that forgets its key.
pub const GONE: &str = "ca-gone.crt";

/// Forgetting renames the certificate first: where that is all it did, the keys are still to go.
pub fn finish_dismissal(dir: &Path) -> Result<(), Error> {
    if dir.join(GONE).exists() {
        files::remove(dir, &["ca.key", "ca-next.key", "ca-next.crt", GONE])?;
    }
    Ok(())
}

/// A switch renames the key first: where that is all it did, the certificate is still to be renamed.
pub fn finish_switch(dir: &Path) -> Result<(), Error> {
    let (next, key) = (files::read(&dir.join("ca-next.crt"))?, files::read(&dir.join("ca.key"))?);
    if let (Some(certificate_pem), Some(key_pem), false) = (next, key, dir.join("ca-next.key").exists()) {
        if is_whole(&Credential { certificate_pem, key_pem }) {
            return files::rename(dir, "ca-next.crt", "ca.crt");
        }
        files::remove(dir, &["ca-next.crt"])?; // its key is lost, and it has signed nothing
    }
    Ok(())
}

pub fn load_authority(dir: &Path, now: Timestamp) -> Result<SigningAuthority, Error> {
    let damaged =
        |file: &str, reason: String| Error::Authority { path: dir.join(file), directory: dir.to_path_buf(), reason };
    match (files::read(&dir.join("ca.crt"))?, files::read(&dir.join("ca.key"))?) {
        (None, None) => {
            let made = SigningAuthority::generate(now)?;
            store(dir, "ca", made.credential())?;
            Ok(made)
        }
        (Some(certificate_pem), Some(key_pem)) => SigningAuthority::kept(Credential { certificate_pem, key_pem }, now)
            .map_err(|reason| damaged("ca.crt", reason)),
        (None, Some(key_pem)) if files::is_first_start(dir)? => {
            // The process ended between the two writes of a first start: nobody has seen this key yet.
            let made =
                SigningAuthority::with_key(&key_pem, now).map_err(|error| damaged("ca.key", error.to_string()))?;
            store(dir, "ca", made.credential())?;
            Ok(made)
        }
        (None, Some(_)) => Err(damaged("ca.crt", "it is missing".into())),
        (Some(_), None) => Err(damaged("ca.key", "it is missing".into())),
    }
}

/// A successor that cannot be used is left out: it has signed nothing, and another can be made.
pub fn load_successor(dir: &Path, now: Timestamp) -> Result<Option<SigningAuthority>, Error> {
    let Some(pair) = read_pair(dir, "ca-next")? else { return Ok(None) };
    let read = SigningAuthority::kept(pair, now);
    Ok(read.inspect_err(|reason| tracing::warn!(reason, "the next CA is invalid")).ok())
}

/// The bundle as it was left, with the authority in front and its successor in it.
pub fn load_bundle(
    dir: &Path,
    authority: &SigningAuthority,
    successor: Option<&SigningAuthority>,
) -> Result<Bundle, Error> {
    let kept = files::read(&dir.join(AUTHORITIES))?.unwrap_or_default();
    let own = Bundle::from_pem(authority.certificate_pem())?;
    let mut bundle = match Bundle::from_pem(&kept) {
        Ok(kept) => kept.with_signing(authority.certificate_pem())?,
        Err(error) if kept.is_empty() => {
            tracing::debug!(%error, "no CA bundle is stored");
            own
        }
        Err(error) => {
            tracing::warn!(%error, "the stored CA bundle is invalid; trusting only this node's CA");
            own
        }
    };
    if let Some(successor) = successor {
        bundle = bundle.with_trusted(successor.certificate_pem())?;
    }
    Ok(bundle)
}

pub fn load_node(
    dir: &Path,
    name: &NodeId,
    authority: &SigningAuthority,
    lifetimes: &Lifetimes,
    now: Timestamp,
) -> Result<Credential, Error> {
    let found = read_one(dir, NODE)?.ok_or_else(|| "no certificate found".to_owned());
    let fits = |found: Credential| {
        will_do(&found, &Leaf::voter(name), authority.certificate_pem(), lifetimes, now).map(|()| found)
    };
    match found.and_then(fits) {
        Ok(found) => Ok(found),
        Err(reason) => {
            tracing::info!(reason, "issuing a certificate for this node");
            let made = authority.issue_voter(name, lifetimes.node, now)?;
            save_node(dir, &made);
            Ok(made)
        }
    }
}

/// A certificate that cannot be written is still used, or a full disk would cut the node off.
pub fn save_node(dir: &Path, node: &Credential) {
    if let Err(error) = write_one(dir, NODE, node) {
        tracing::warn!(?error, "failed to save the node's certificate; using it from memory");
    }
}

pub fn will_do(
    found: &Credential,
    want: &Leaf,
    authority_pem: &str,
    lifetimes: &Lifetimes,
    now: Timestamp,
) -> Result<(), String> {
    let told = inspect::leaf(found, want, authority_pem)?;
    if renewal_due(told.not_before, told.not_after, lifetimes.renew_fraction, now, 0.0) <= now {
        return Err("it expires soon".into());
    }
    Ok(())
}

pub fn is_whole(credential: &Credential) -> bool {
    inspect::first_certificate(&credential.certificate_pem)
        .and_then(|certificate| inspect::matches_key(&certificate, credential))
        .is_ok()
}

pub fn check_node(node: &Credential, name: &NodeId, bundle: &Bundle) -> Result<(), String> {
    let der = inspect::first_der(&node.certificate_pem)?;
    let certificate = inspect::certificate_of(&der)?;
    inspect::matches_key(&certificate, node)?;
    if certificate.node().as_ref() != Some(name) {
        return Err(format!("it was not issued to {name}"));
    }
    bundle.issuer_of(&der).map(drop).ok_or_else(|| "it is not signed by a trusted CA".to_owned())
}

/// A certificate and its key in one file.
pub fn read_one(dir: &Path, name: &str) -> Result<Option<Credential>, Error> {
    let Some(text) = files::read(&dir.join(name))? else { return Ok(None) };
    let (certificate_pem, key_pem) = text.split_at(text.find(KEY_BEGINS).unwrap_or(text.len()));
    Ok(Some(Credential { certificate_pem: certificate_pem.to_owned(), key_pem: key_pem.to_owned() }))
}

pub fn write_one(dir: &Path, name: &str, one: &Credential) -> Result<(), Error> {
    files::write_private(&dir.join(name), format!("{}{}", one.certificate_pem, one.key_pem).as_bytes())
}

pub fn read_pair(dir: &Path, name: &str) -> Result<Option<Credential>, Error> {
    let certificate = files::read(&dir.join(format!("{name}.crt")))?;
    let key = files::read(&dir.join(format!("{name}.key")))?;
    Ok(certificate.zip(key).map(|(certificate_pem, key_pem)| Credential { certificate_pem, key_pem }))
}

/// The key first: a certificate without its key is never on disk.
pub fn store(dir: &Path, name: &str, credential: &Credential) -> Result<(), Error> {
    files::write_private(&dir.join(format!("{name}.key")), credential.key_pem.as_bytes())?;
    files::write_private(&dir.join(format!("{name}.crt")), credential.certificate_pem.as_bytes())
}
