//! The authority's key comes to a node that may lead, and goes when it no longer may. A crash in between leaves what the
//! next start finishes.

use serde::{Deserialize, Serialize};

use super::{Bundle, Credential, Error, Fingerprint, Identity, Lifetimes, files, stored};
use crate::identity::issue::SigningAuthority;
use shoal_model::Timestamp;

/// The keys that whoever leads needs: of the authority, and of its successor while that is introduced. They travel
/// between voters only, and lie in private files only.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    authority: Pair,
    successor: Option<Pair>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Pair {
    certificate_pem: String,
    key_pem: String,
}

/// Which keys somebody holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldKeys {
    /// The authority's.
    pub authority: Fingerprint,
    /// Its successor's.
    pub successor: Option<Fingerprint>,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Keys(...)")
    }
}

impl Keys {
    /// Whether these are the keys of the CA that signs in `bundle`, and of no successor that it does not trust.
    pub fn belong_to(&self, bundle: &Bundle) -> bool {
        let fingerprint = |pair: &Pair| Bundle::from_pem(&pair.certificate_pem).ok().map(|own| own.signing());
        fingerprint(&self.authority) == Some(bundle.signing())
            && self.successor.iter().all(|pair| fingerprint(pair).is_some_and(|key| bundle.contains(key)))
    }
}

impl Pair {
    fn of(authority: &SigningAuthority) -> Self {
        let Credential { certificate_pem, key_pem } = authority.credential().clone();
        Self { certificate_pem, key_pem }
    }

    fn open(self, now: Timestamp) -> Result<SigningAuthority, Error> {
        let credential = Credential { certificate_pem: self.certificate_pem, key_pem: self.key_pem };
        SigningAuthority::kept(credential, now).map_err(Error::Credential)
    }
}

impl Identity {
    /// The keys that this node holds; `None` where it holds none.
    pub fn keys(&self) -> Option<Keys> {
        let authority = Pair::of(self.authority.as_ref()?);
        Some(Keys { authority, successor: self.successor.as_ref().map(Pair::of) })
    }

    /// Which keys this node holds.
    pub fn held(&self) -> Option<HeldKeys> {
        let authority = self.authority.as_ref()?.fingerprint();
        Some(HeldKeys { authority, successor: self.successor.as_ref().map(SigningAuthority::fingerprint) })
    }

    /// Keeps the authority's keys, in place of those that are here. They must be of an authority that is trusted already.
    ///
    /// # Errors
    /// Where they are of a stranger or cannot sign; nothing is changed then.
    pub fn distribute_key(&mut self, keys: Keys, now: Timestamp) -> Result<HeldKeys, Error> {
        let authority = keys.authority.open(now)?;
        let successor = keys.successor.map(|pair| pair.open(now)).transpose()?;
        let known = |one: &SigningAuthority| self.bundle.contains(one.fingerprint());
        if !known(&authority) && !successor.as_ref().is_some_and(known) {
            return Err(Error::Credential("the keys belong to a CA that this node does not trust".into()));
        }
        let mut bundle = self.bundle.with_signing(authority.certificate_pem())?;
        if let Some(successor) = &successor {
            bundle = bundle.with_trusted(successor.certificate_pem())?;
        }
        if self.authority.as_ref().map(SigningAuthority::fingerprint) != Some(authority.fingerprint()) {
            self.keep_authority(&authority)?;
        }
        match &successor {
            Some(successor) => stored::store(&self.directory, "ca-next", successor.credential())?,
            None => files::remove(&self.directory, &["ca-next.key", "ca-next.crt"])?,
        }
        (self.authority, self.successor) = (Some(authority), successor);
        self.trust(bundle)?;
        self.held().ok_or(Error::NoAuthority)
    }

    /// A new authority for a cluster whose keys are lost; the old one stays trusted, so that its certificates count until
    /// their end. Nothing where the keys are here.
    ///
    /// # Errors
    /// Where the file system refuses.
    pub fn found_anew(&mut self, lifetimes: &Lifetimes, now: Timestamp) -> Result<(), Error> {
        if self.authority.is_some() {
            return Ok(());
        }
        let made = SigningAuthority::generate(now)?;
        let bundle = self.bundle.with_signing(made.certificate_pem())?;
        self.keep_authority(&made)?;
        self.authority = Some(made);
        self.trust(bundle)?;
        self.reissue(lifetimes, now)
    }

    /// As if a successor were put in place: a crash in between is finished by [`stored::finish_switch`].
    fn keep_authority(&self, authority: &SigningAuthority) -> Result<(), Error> {
        stored::store(&self.directory, "ca-next", authority.credential())?;
        files::rename(&self.directory, "ca-next.key", "ca.key")?;
        files::rename(&self.directory, "ca-next.crt", "ca.crt")
    }

    /// Forgets the keys: this node signs no more.
    ///
    /// # Errors
    /// Where the file system refuses; the next start finishes what was begun.
    pub fn dismiss(&mut self) -> Result<(), Error> {
        // A damaged key can still reveal the real one.
        files::remove(&self.directory, &[stored::DAMAGED_KEY, stored::DAMAGED_CERTIFICATE])?;
        if self.authority.is_none() {
            return files::remove(&self.directory, &["ca-next.key", "ca-next.crt"]);
        }
        files::rename(&self.directory, "ca.crt", stored::GONE)?;
        (self.authority, self.successor) = (None, None);
        stored::finish_dismissal(&self.directory)
    }
}
