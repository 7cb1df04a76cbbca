//! One RBAC decision among 10,000 bindings, beside one among 10. A group is in all of them.

use std::sync::Arc;

use serde_json::{Value, json};
use shoal::kube::object::Object;
use shoal::kube::resource::id;
use shoal::model::{ObjectKey, Revision};
use shoal::plan::Projection as _;
use shoal::plan::rights::{Access, Rights};

use super::{Failure, time};

pub fn decisions() -> Result<(), Failure> {
    println!("{:<40} {:>9}", "a decision by roles", "us");
    for (bindings, what) in [(10, "peer: 10 bindings"), (10_000, "10,000 bindings (reach 2)")] {
        let rights = rights(bindings)?;
        let access =
            Access::Object { verb: "get", group: "", resource: "pods", subresource: "", namespace: "n9", name: "p" };
        let decide = || rights.allow("jane", ["system:authenticated", "staff"].into_iter(), access);
        if !decide() {
            return Err("the bindings give no rights".into());
        }
        time(what, decide);
    }
    Ok(())
}

fn rights(bindings: usize) -> Result<Rights, Failure> {
    const VERSION: &str = "rbac.authorization.k8s.io/v1";
    let object = |key, value: Value| Object::new(key, Revision(1), value.to_string().into()).map(Arc::new);
    let rules = json!([{ "verbs": ["get"], "apiGroups": [""], "resources": ["pods"] }]);
    let role = json!({ "apiVersion": VERSION, "kind": "ClusterRole", "metadata": {}, "rules": rules });
    let mut rights = Rights::default();
    rights.put(&object(ObjectKey::new(id::CLUSTER_ROLES, "", "reader"), role)?);
    for nth in 0..bindings {
        let binding = json!({
            "apiVersion": VERSION, "kind": "RoleBinding", "metadata": {},
            "subjects": [{ "kind": "Group", "name": "staff" }, { "kind": "User", "name": format!("user-{nth}") }],
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "reader" },
        });
        rights.put(&object(ObjectKey::new(id::ROLE_BINDINGS, &format!("n{nth}"), "readers"), binding)?);
    }
    Ok(rights)
}
