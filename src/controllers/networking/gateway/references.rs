//! Resolves references to other namespaces, certificates and CA bundles.

use k8s_openapi::api::core::v1::{ConfigMap, Secret};

use super::spec::Namespaces;
use super::status::{ObjectRef, Problem};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::cluster::worker_scope::gateway::{Grants, REFERENCE_GRANTS, Reference, granted};
use shoal_plan::{Snapshot, select};

const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
const PRIVATE_KEY: &str = "PRIVATE KEY-----";

/// The object that has a reference.
#[derive(Debug, Clone, Copy)]
pub struct Referrer<'a> {
    pub kind: &'static str,
    pub namespace: &'a str,
}

pub struct References<'a> {
    pub snapshot: &'a Snapshot,
    grants: Grants,
}

impl<'a> References<'a> {
    pub fn new(snapshot: &'a Snapshot) -> Self {
        let read = |grant: &Object| Ok(granted(&grant.key.namespace, &grant.value()?));
        let grants = snapshot.list(REFERENCE_GRANTS, None).filter_map(|grant| grant.derive(read).ok());
        Self { snapshot, grants: grants.flat_map(|all| Vec::clone(&all)).collect() }
    }

    /// The key of the referent, if `from` may refer to it. Checked first, so that a status does not reveal whether an
    /// object of another namespace exists.
    pub fn key(&self, from: Referrer<'_>, resource: ResourceId, to: &ObjectRef) -> Result<ObjectKey, Problem> {
        let key = ObjectKey::new(resource, to.namespace.as_deref().unwrap_or(from.namespace), &to.name);
        if *key.namespace == *from.namespace {
            return Ok(key);
        }
        let reference = Reference { from_kind: from.kind.into(), from_namespace: from.namespace.into(), to: key };
        if self.grants.permit(&reference) {
            return Ok(reference.to);
        }
        let message = format!("no ReferenceGrant permits this {} to refer to {}", from.kind, reference.to);
        Err(Problem::new("RefNotPermitted", message))
    }

    /// The Secret with a certificate and its key. `reason` is that of an invalid reference.
    pub fn certificate(&self, from: Referrer<'_>, to: &ObjectRef, reason: &'static str) -> Result<ObjectKey, Problem> {
        if to.group_kind("", "Secret") != ("", "Secret") {
            return Err(Problem::new(reason, format!("the certificate {:?} must be a Secret", to.name)));
        }
        let key = self.key(from, id::SECRETS, to)?;
        self.require(&key, "tls.crt", CERTIFICATE, reason)?;
        self.require(&key, "tls.key", PRIVATE_KEY, reason)?;
        Ok(key)
    }

    /// The valid CA bundles, and the problem of the first invalid one. `kind_reason` is the reason for a wrong kind.
    pub fn bundles(
        &self,
        from: Referrer<'_>,
        all: &[ObjectRef],
        kind_reason: &'static str,
    ) -> (Vec<ObjectKey>, Option<Problem>) {
        let bundle = |to: &ObjectRef| {
            let key = match to.group_kind("", "") {
                ("", "ConfigMap") => self.key(from, id::CONFIG_MAPS, to)?,
                ("", "Secret") => self.key(from, id::SECRETS, to)?,
                _ => {
                    return Err(Problem::new(
                        kind_reason,
                        format!("the CA {:?} must be a ConfigMap or Secret", to.name),
                    ));
                }
            };
            self.require(&key, "ca.crt", CERTIFICATE, "InvalidCACertificateRef").map(|()| key)
        };
        split(all.iter().map(bundle))
    }

    /// Checks only for a PEM block. The proxy parses it, and reports further faults.
    fn require(&self, key: &ObjectKey, field: &str, marker: &str, reason: &'static str) -> Result<(), Problem> {
        let object = self.snapshot.get(key).ok_or_else(|| Problem::new(reason, format!("{key} not found")))?;
        let has_block = if key.is(id::SECRETS) {
            object.view::<Secret>().is_ok_and(|secret| {
                let value = secret.data.as_ref().and_then(|data| data.get(field));
                value.is_some_and(|value| String::from_utf8_lossy(&value.0).contains(marker))
            })
        } else {
            object.view::<ConfigMap>().is_ok_and(|map| {
                map.data.as_ref().and_then(|data| data.get(field)).is_some_and(|value| value.contains(marker))
            })
        };
        if has_block { Ok(()) } else { Err(Problem::new(reason, format!("{key} has no PEM data in {field}"))) }
    }

    /// Whether `allowed`, a field of an object in the namespace `own`, admits objects of the namespace `other`.
    pub fn admits(&self, allowed: &Namespaces, default: &str, own: &str, other: &str) -> bool {
        match allowed.from.as_deref().unwrap_or(default) {
            "All" => true,
            "Same" => own == other,
            "Selector" => {
                let namespace = self.snapshot.get(&ObjectKey::new(id::NAMESPACES, "", other));
                let both = allowed.selector.as_ref().zip(namespace);
                both.is_some_and(|(selector, namespace)| select::matches(&select::of_object(selector), namespace))
            }
            _ => false,
        }
    }
}

/// The valid references, and the first problem.
pub fn split(results: impl Iterator<Item = Result<ObjectKey, Problem>>) -> (Vec<ObjectKey>, Option<Problem>) {
    let mut problem = None;
    let valid = results.filter_map(|result| result.map_err(|found| _ = problem.get_or_insert(found)).ok()).collect();
    (valid, problem)
}
