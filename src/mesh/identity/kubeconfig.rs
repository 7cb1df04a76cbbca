//! Kubeconfig files: the authorities and a client's certificate, embedded. Administrators' are made where the authority's
//! key is, and kept nowhere else.

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::users::UserRecord;
use super::{
    ADMIN, ADMINS_GROUP, Certificate, Credential, Error, Identity, Lifetimes, files, first_certificate, inspect,
    renewal_due,
};
use shoal_model::Timestamp;

/// Name of the cluster, and of the context that is current, in the files that are written.
pub const CONTEXT: &str = "shoal";
/// The name that the API's certificate has wherever it is reached: at any node's address, directly or passed on.
pub const SERVER_NAME: &str = "kubernetes";

const CA: &str = "/clusters/0/cluster/certificate-authority-data";
const SERVER: &str = "/clusters/0/cluster/server";
const CERTIFICATE: &str = "/users/0/user/client-certificate-data";

impl Identity {
    /// A kubeconfig that reaches `server` (a URL) as an administrator for `lifetime` from `now`; it trusts the whole
    /// bundle.
    ///
    /// # Errors
    /// Where the authority's key is not on this node.
    pub fn admin_kubeconfig(&self, server: &str, lifetime: Duration, now: Timestamp) -> Result<String, Error> {
        self.named_admin_kubeconfig(ADMIN, server, lifetime, now).map(|(kubeconfig, _)| kubeconfig)
    }

    /// Like [`Self::admin_kubeconfig`] under the name `user`. Also returns the record of the certificate.
    pub fn named_admin_kubeconfig(
        &self,
        user: &str,
        server: &str,
        lifetime: Duration,
        now: Timestamp,
    ) -> Result<(String, UserRecord), Error> {
        let authority = self.client_authority().ok_or(Error::NoAuthority)?;
        let issued = self.revoked_users.issue_time(user, now);
        let credential = authority.issue_client(user, ADMINS_GROUP, lifetime, issued)?;
        let certificate = first_certificate(&credential.certificate_pem).map_err(Error::Credential)?;
        Ok((self.kubeconfig(server, user, &credential), UserRecord::of(&certificate, authority.fingerprint())))
    }

    /// Keeps an administrator's kubeconfig in a file (mode 0600): writes another where there is none, where it ends soon,
    /// and where it does not reach `server` or trust whom this node does.
    ///
    /// # Errors
    /// Where the authority's key is not on this node, or the file system refuses; the file stays as it is.
    pub fn keep_admin_kubeconfig(
        &self,
        path: &Path,
        server: &str,
        lifetimes: &Lifetimes,
        now: Timestamp,
    ) -> Result<(), Error> {
        let found = files::read(path).ok().flatten().unwrap_or_default();
        if self.will_do(&found, server, lifetimes, now) {
            return Ok(());
        }
        files::write_private(path, self.admin_kubeconfig(server, lifetimes.admin, now)?.as_bytes())
    }

    pub(super) fn kubeconfig(&self, server: &str, user: &str, credential: &Credential) -> String {
        let encode = |text: &str| STANDARD.encode(text);
        let document = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": CONTEXT, "cluster": {
                "server": server,
                "tls-server-name": SERVER_NAME,
                "certificate-authority-data": encode(&self.bundle().pem()),
            }}],
            "users": [{"name": user, "user": {
                "client-certificate-data": encode(&credential.certificate_pem),
                "client-key-data": encode(&credential.key_pem),
            }}],
            "contexts": [{"name": CONTEXT, "context": {"cluster": CONTEXT, "user": user}}],
            "current-context": CONTEXT,
            "preferences": {},
        });
        serde_saphyr::to_string(&document).unwrap_or_else(|_| document.to_string())
    }

    /// Whether a kubeconfig is as this node would write it now, and has time left.
    fn will_do(&self, found: &str, server: &str, lifetimes: &Lifetimes, now: Timestamp) -> bool {
        let Some((found, told)) = read(found) else { return false };
        let due = renewal_due(told.not_before, told.not_after, lifetimes.renew_fraction, now, 0.0);
        let says = |pointer, text: &str| found.pointer(pointer).and_then(Value::as_str) == Some(text);
        let is_revoked = self.revoked_users.rejects(told.user(), told.issued);
        let has_current_issuer = self.is_issuer_of(&found).unwrap_or(false);
        says(SERVER, server)
            && says(CA, &STANDARD.encode(self.bundle().pem()))
            && due > now
            && !told.is_postdated(self.revoked_users.issue_time(told.user(), now))
            && has_current_issuer
            && !is_revoked
    }

    /// Whether the CA that signs client certificates has signed the one in `kubeconfig`.
    fn is_issuer_of(&self, kubeconfig: &Value) -> Option<bool> {
        let pem = STANDARD.decode(kubeconfig.pointer(CERTIFICATE)?.as_str()?).ok()?;
        let der = inspect::first_der(std::str::from_utf8(&pem).ok()?).ok()?;
        Some(self.bundle().issuer_of(&der)? == self.client_authority()?.fingerprint())
    }
}

/// A kubeconfig and the client's certificate in it.
fn read(text: &str) -> Option<(Value, Certificate)> {
    let found: Value = serde_saphyr::from_str(text).ok()?;
    let pem = STANDARD.decode(found.pointer(CERTIFICATE)?.as_str()?).ok()?;
    let told = first_certificate(std::str::from_utf8(&pem).ok()?).ok()?;
    Some((found, told))
}

/// Removes the kubeconfig of a node that joined under an earlier release, which gave it an administrator's certificate.
///
/// # Errors
/// Where the file system refuses.
pub fn forget_given(path: &Path) -> Result<(), Error> {
    let given = |text: &str| read(text).is_some_and(|(_, told)| told.came_with_a_join());
    match files::read(path) {
        Ok(Some(text)) if given(&text) => std::fs::remove_file(path).map_err(files::failed("remove", path)),
        _ => Ok(()),
    }
}
