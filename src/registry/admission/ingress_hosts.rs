//! Records when an Ingress claimed its hosts, and warns about an Ingress of the class `nginx` if Shoal serves that class.
//! It also keeps an Ingress's exemption from the redirect to HTTPS if an update replaces all annotations.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use crate::ingress_warnings::{class_name, has_own_class, warnings};
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::net::ingress::claim_times::{ADDED_HOSTS, after_create, after_update};
use shoal_plan::net::ingress::{ALLOW_HTTP_WRITES, ClassDefaults, INHERITED, NGINX_CLASS};
use shoal_plan::write::set_at;
use shoal_view::ObjectCache;

/// The admission plugin.
pub struct IngressHostClaims {
    /// The Ingresses and the settings.
    pub objects: Arc<ObjectCache>,
}

#[async_trait]
impl Admission for IngressHostClaims {
    fn name(&self) -> &'static str {
        "IngressHostClaims"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        // This includes the status subresource, whose updates carry annotations too.
        request.resource.id == id::INGRESSES && matches!(request.operation, Operation::Create | Operation::Update)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let now = request.clock.now().jiff().as_second();
        let claims = match request.old {
            // The spec in a status update is discarded.
            Some(old) if request.subresource.is_some() => after_update(old, old, now),
            Some(old) => after_update(old, object, now),
            None => after_create(&self.objects.snapshot(), request.namespace, object, now),
        };
        if let Some(claims) = claims {
            set_at(object, &["metadata", "annotations", ADDED_HOSTS], claims);
        } else if let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
            annotations.remove(ADDED_HOSTS);
        }
        let exemption = |ingress: &Value| at(ingress, "/metadata/annotations").get(ALLOW_HTTP_WRITES).cloned();
        if request.old.and_then(exemption).is_some_and(|value| value == INHERITED) && exemption(object).is_none() {
            set_at(object, &["metadata", "annotations", ALLOW_HTTP_WRITES], INHERITED);
        }
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if request.subresource.is_some() || class_name(object) != NGINX_CLASS {
            return Ok(());
        }
        let defaults = if self.objects.snapshot().ingress_settings().serves_nginx_class {
            Some(ClassDefaults::Nginx)
        } else {
            has_own_class(request.store, object).then_some(ClassDefaults::Shoal)
        };
        defaults.iter().flat_map(|defaults| warnings(object, *defaults)).for_each(|text| request.warnings.add(text));
        Ok(())
    }
}
