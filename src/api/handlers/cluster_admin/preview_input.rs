//! Validates the objects of a preview, so that the controllers see nothing there that the API would reject.

use serde_json::Value;

use shoal_kube::catalog::Catalog;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_kube::strategy::{self, Stamp};
use shoal_kube::{default, validate};
use shoal_model::{ObjectKey, Timestamp, Uid};
use shoal_plan::{Snapshot, write};
use shoal_registry::body_type::check_object;
use shoal_registry::identity::Identity;
use shoal_registry::options::FieldValidation;
use shoal_world::entropy::{Entropy as _, SeededEntropy};

/// Checks the result of a dry run, or a manifest for a namespace that does not exist yet.
///
/// # Errors
/// 400 or 422, as for a write.
pub(super) fn validate(key: &ObjectKey, object: &Value, snapshot: &Snapshot, user: &Identity) -> Result<(), Status> {
    let resource = Catalog::built_in().of_key(key).ok_or_else(Status::no_such_path)?;
    check_object(resource, object, FieldValidation::Ignore, &[])?;
    let uid = text(object, "/metadata/uid");
    let mut completed = object.clone();
    default::apply(resource, &mut completed);
    if uid.is_empty() {
        // Admission would set this.
        if key.is(id::PODS) && text(&completed, "/spec/serviceAccountName").is_empty() {
            write::set_at(&mut completed, &["spec", "serviceAccountName"], "default");
        }
        // Only the copy gets this UID and time.
        let uid = Uid::random(&mut SeededEntropy::new(0).fork());
        let stamp = Stamp { now: Timestamp::default(), uid, suffix: "", requester: user };
        strategy::prepare_create(resource, &key.namespace, &mut completed, &stamp)?;
    }
    let causes = match snapshot.get(key).filter(|old| old.uid() == uid).and_then(|old| old.value().ok()) {
        Some(old) => validate::update(resource, None, &old, &completed),
        None => validate::create(resource, &completed),
    };
    if causes.is_empty() { Ok(()) } else { Err(Status::invalid(resource.id.group, resource.kind, &key.name, causes)) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn preview_input_is_validated_like_a_write() {
        let code = |after: &str, parallelism: Value| {
            let pod = json!({ "restartPolicy": "Never", "containers": [{ "name": "c", "image": "i" }] });
            let job = json!({
                "metadata": { "name": "j", "annotations": { "shoal.dev/after": after } },
                "spec": { "parallelism": parallelism, "template": { "spec": pod } },
            });
            let key = ObjectKey::new(id::JOBS, "new", "j");
            validate(&key, &job, &Snapshot::default(), &Identity::admin()).map_err(|status| status.code)
        };
        assert_eq!(code(&["job/a"; 256].join(","), json!(1)), Ok(()));
        assert_eq!(code(&["job/a"; 257].join(","), json!(1)), Err(422));
        assert_eq!(code("", json!(-1)), Err(422));
        assert_eq!(code("", json!("many")), Err(400));
    }
}
