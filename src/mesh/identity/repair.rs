//! Repairs a member's `pki` directory before it is loaded.
//!
//! CA certificates are rebuilt from their copies in the other files. A damaged CA key has no copy, so it is set aside, and the
//! node starts without it and fetches it from another replica. Every step can be repeated after a crash.

use std::path::Path;

use super::issue::SigningAuthority;
use super::stored::{self, AUTHORITIES, DAMAGED_CERTIFICATE, DAMAGED_KEY, NODE};
use super::{Bundle, Credential, Error, files};
use shoal_model::Timestamp;

/// The file in `pki` with which an administrator allows a new CA in place of one whose key is lost.
pub const REPLACE_CA: &str = "replace-ca";
const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";

/// Repairs the files in `dir`. If the node `is_alone` in its cluster, a new CA replaces one whose key is lost.
///
/// # Errors
/// If a file is accessible to other users, or the file system refuses.
pub fn repair(dir: &Path, is_alone: bool, now: Timestamp) -> Result<(), Error> {
    stored::finish_dismissal(dir)?;
    stored::finish_switch(dir)?;
    let node = stored::read_one(dir, NODE)?.filter(stored::is_whole);
    let chain = node.as_ref().and_then(|node| node.certificate_pem.split_once(CERTIFICATE_END));
    let issuer = chain.and_then(|(_, issuer)| Bundle::from_pem(issuer).ok());
    let mut trusted = read_bundle(dir, AUTHORITIES)?;
    if let (None, Some(issuer)) = (&trusted, issuer) {
        // The rest of the bundle follows from the cluster's objects.
        files::write_private(&dir.join(AUTHORITIES), issuer.pem().as_bytes())?;
        tracing::warn!("{AUTHORITIES} was corrupt or missing; rebuilt it from the node's certificate");
        trusted = Some(issuer);
    }
    if stored::has_authority(dir) {
        repair_authority(dir, trusted.as_ref())?;
    }
    // A node that can start replaces the CA while it is connected, so that the other nodes learn of the new one.
    let may_replace = is_alone || (node.is_none() && dir.join(REPLACE_CA).exists());
    if may_replace && !stored::has_authority(dir) && (node.is_some() || has_lost_ca_key(dir)) {
        files::remove(dir, &["ca-next.key", "ca-next.crt"])?;
        stored::store(dir, "ca", SigningAuthority::generate(now)?.credential())?;
        tracing::error!("the CA key is lost; generated a new CA, so clients need a new kubeconfig");
    }
    if stored::has_authority(dir) { files::remove(dir, &[REPLACE_CA]) } else { Ok(()) }
}

/// Whether a damaged CA key was set aside in `dir`, and has not been replaced yet.
pub fn has_lost_ca_key(dir: &Path) -> bool {
    !stored::has_authority(dir) && [DAMAGED_KEY, DAMAGED_CERTIFICATE].iter().any(|name| dir.join(name).exists())
}

/// Expiry is not damage: the clock may be wrong.
fn repair_authority(dir: &Path, trusted: Option<&Bundle>) -> Result<(), Error> {
    let key = files::read(&dir.join("ca.key"))?.unwrap_or_default();
    let certificate_of_key = |bundle: &Bundle| {
        let mut certificates = bundle.authorities().iter().map(|authority| authority.pem().to_owned());
        certificates.find(|pem| stored::is_whole(&Credential { certificate_pem: pem.clone(), key_pem: key.clone() }))
    };
    if read_bundle(dir, "ca.crt")?.as_ref().and_then(certificate_of_key).is_some() {
        return Ok(());
    }
    if let Some(certificate) = trusted.and_then(certificate_of_key) {
        tracing::warn!("ca.crt was corrupt or missing; rebuilt it from the trusted CAs");
        return files::write_private(&dir.join("ca.crt"), certificate.as_bytes());
    }
    for (from, to) in [("ca.key", DAMAGED_KEY), ("ca.crt", DAMAGED_CERTIFICATE)] {
        if dir.join(from).exists() {
            files::rename(dir, from, to)?;
        }
    }
    tracing::error!(directory = %dir.display(), "the CA key is corrupt or missing; set it aside as {DAMAGED_KEY}");
    Ok(())
}

fn read_bundle(dir: &Path, name: &str) -> Result<Option<Bundle>, Error> {
    Ok(files::read(&dir.join(name))?.and_then(|text| Bundle::from_pem(&text).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::tests::{NOW, founded, name};
    use crate::identity::{AUTHORITY_LIFETIME, Identity, Lifetimes};

    /// A founder's identity before and after `damaged` are overwritten and repaired.
    fn repaired(damaged: &[&str], is_alone: bool, now: Timestamp) -> (Identity, Identity) {
        let data = tempfile::tempdir().unwrap();
        let before = founded(data.path(), NOW);
        let dir = before.directory();
        for file in damaged {
            files::write_private(&dir.join(file), b"\xff\0").unwrap();
        }
        repair(dir, is_alone, now).unwrap();
        repair(dir, is_alone, now).unwrap();
        let after = Identity::load(dir, &name("one"), &Lifetimes::default(), NOW).unwrap().unwrap();
        (before, after)
    }

    #[test]
    fn repair_keeps_a_ca_whose_key_is_intact() {
        for damaged in [["ca.crt", AUTHORITIES], ["ca.crt", NODE], [AUTHORITIES, NODE]] {
            let (before, after) = repaired(&damaged, true, NOW + AUTHORITY_LIFETIME * 2);
            assert_eq!((after.held(), after.bundle()), (before.held(), before.bundle()), "{damaged:?}");
        }
    }

    #[test]
    fn repair_replaces_a_lost_ca_only_if_alone_or_allowed() {
        let (before, after) = repaired(&["ca.key", AUTHORITIES], false, NOW);
        assert_eq!((after.held(), after.bundle()), (None, before.bundle()));
        for (before, after) in [repaired(&["ca.key"], true, NOW), repaired(&["ca.key", NODE, REPLACE_CA], false, NOW)] {
            assert_ne!(after.held().unwrap(), before.held().unwrap());
            assert!(after.bundle().contains(before.bundle().signing()));
        }
    }
}
