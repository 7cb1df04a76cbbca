//! The user as webhooks and policies see it.
//!
//! Charts and policies recognize Kubernetes' controllers by their user names, so control actors appear under those.

use std::borrow::Cow;

use crate::identity::{AUTHENTICATED, Identity, MASTERS};

/// The user of a request. A client keeps its identity, also if its name resembles that of a control actor.
pub fn admission_user(identity: &Identity) -> Cow<'_, Identity> {
    if !identity.is_controller() {
        return Cow::Borrowed(identity);
    }
    // The names are those of `plugin/pkg/auth/authorizer/rbac/bootstrappolicy` in Kubernetes.
    let account = match identity.manager_name() {
        "default-scheduler" => return Cow::Owned(Identity::new("system:kube-scheduler", &[AUTHENTICATED])),
        "account-tokens" => return Cow::Owned(Identity::new("system:kube-controller-manager", &[AUTHENTICATED])),
        "apiservice-controller"
        | "customresourcedefinition-controller"
        | "default-role-controller"
        | "flow-defaults-controller"
        | "flow-schema-controller"
        | "kubernetes-service-controller"
        | "priority-class-controller" => {
            return Cow::Owned(Identity::new("system:apiserver", &[AUTHENTICATED, MASTERS]));
        }
        "client-certificates" => "certificate-controller",
        "daemonset-controller" => "daemon-set-controller",
        "endpoint-slice-controller" => "endpointslice-controller",
        "endpoint-slice-mirroring-controller" => "endpointslicemirroring-controller",
        "node-lifecycle" | "taint-eviction-controller" => "node-controller",
        "persistentvolume-controller" => "persistent-volume-binder",
        "service-cidr-controller" => "service-cidrs-controller",
        "service-lb-controller" => "service-controller",
        same => same,
    };
    Cow::Owned(Identity::account("kube-system", account))
}
