//! The objects that environment, files and credentials come from.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service};

use crate::agent::tokens::TokenTerms;
use shoal_kube::Typed;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Scope};
use shoal_plan::pod::fields::Sources;
use shoal_view::Objects;

/// Looks them up where the agent reads all its objects.
pub struct ObjectSources<'a> {
    /// Where they are.
    pub objects: &'a dyn Objects,
    /// The pod's tokens.
    pub tokens: &'a BTreeMap<TokenTerms, String>,
}

impl ObjectSources<'_> {
    fn one<T: Typed>(&self, what: ResourceId, namespace: &str, name: &str) -> Result<Option<T>, String> {
        let key = ObjectKey::new(what, namespace, name);
        let Some(record) = self.objects.get(&key) else { return Ok(None) };
        T::from_json(&record.value).map(Some).map_err(|error| format!("cannot decode {key}: {error}"))
    }
}

impl Sources for ObjectSources<'_> {
    fn config_map(&self, namespace: &str, name: &str) -> Result<Option<ConfigMap>, String> {
        self.one(id::CONFIG_MAPS, namespace, name)
    }

    fn secret(&self, namespace: &str, name: &str) -> Result<Option<Secret>, String> {
        self.one(id::SECRETS, namespace, name)
    }

    fn token(&self, audience: &str, seconds: i64) -> Result<String, String> {
        let found = self.tokens.get(&(audience.to_owned(), seconds)).cloned();
        found.ok_or_else(|| "the token has not been issued yet".to_owned())
    }

    fn services(&self, namespace: &str) -> Result<Vec<Service>, String> {
        let scope = Scope::resource(id::SERVICES, Some(namespace));
        let (records, _) = self.objects.list(&scope).map_err(|error| error.to_string())?;
        let read = |record: &std::sync::Arc<shoal_store::Record>| {
            Service::from_json(&record.value).map_err(|error| format!("{} cannot be read: {error}", record.key))
        };
        records.iter().map(read).collect()
    }
}
