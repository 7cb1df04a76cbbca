//! The restrictions that are in force by default, and how an upgraded cluster adopts them.
//!
//! A restriction is in force once the namespace `kube-system` has its label. A new cluster has all labels from its first
//! start. An upgraded cluster, or one that was restored from an older backup, lacks them. When the upgrade is finalized,
//! the owner of each restriction first exempts what is in use, and then sets the label. That step may be interrupted and
//! repeated. Labels are used because workers see no other part of a Namespace.

use serde_json::{Value, json};

use super::restore;
use crate::snapshot::ClosedDefaultsLevel;
use crate::{Command, Selection, Snapshot, select, write};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The namespace that has the labels.
pub const NAMESPACE: &str = "kube-system";
/// That namespace, for the cache of a component that reads the labels.
pub const RECORD: Selection = Selection::of(id::NAMESPACES).named(NAMESPACE);
/// The value of a label whose restriction is in force. With any other value, the restriction is adopted again.
pub const CLOSED: &str = "closed";

/// A restriction that earlier releases did not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClosedDefault {
    /// Only pods, members and `network.routed_from` open connections to the pod and Service ranges.
    PrivateRanges,
    /// ExternalName backends and `auth-url` reach only what a pod of their namespace could.
    ProxyBackends,
    /// A host with a valid certificate redirects to HTTPS.
    HttpsRedirect,
    /// A namespace in which users may write workloads is held to the `baseline` level.
    PodSecurity,
    /// Pods reach no link-local address by TCP.
    LinkLocal,
}

impl ClosedDefault {
    /// Every restriction.
    pub const ALL: [Self; 5] =
        [Self::PrivateRanges, Self::ProxyBackends, Self::HttpsRedirect, Self::PodSecurity, Self::LinkLocal];

    /// The key of the restriction's label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::PrivateRanges => "defaults.shoal.dev/private-ranges",
            Self::ProxyBackends => "defaults.shoal.dev/proxy-backends",
            Self::HttpsRedirect => "defaults.shoal.dev/https-redirect",
            Self::PodSecurity => "defaults.shoal.dev/pod-security",
            Self::LinkLocal => "defaults.shoal.dev/link-local",
        }
    }

    /// Whether the restriction is in force. `snapshot` must follow [`RECORD`].
    pub fn is_in_force(self, snapshot: &Snapshot) -> bool {
        snapshot.get(&key()).is_some_and(|namespace| self.is_recorded_in(namespace))
    }

    /// Whether `kube_system` has the restriction's label.
    pub fn is_recorded_in(self, kube_system: &Object) -> bool {
        select::label(kube_system, self.label()) == Some(CLOSED)
    }

    /// Whether the cluster must now exempt what is in use, and then [put the restriction in force](Self::put_in_force).
    pub fn is_due(self, snapshot: &Snapshot) -> bool {
        snapshot.input::<ClosedDefaultsLevel>().is_some()
            && !restore::in_progress(snapshot)
            && snapshot.get(&key()).is_some_and(|namespace| !self.is_recorded_in(namespace))
    }

    /// Sets the restriction's label.
    pub fn put_in_force(self) -> Command {
        let mut body = json!({});
        write::set_at(&mut body, &["metadata", "labels", self.label()], CLOSED);
        Command::Patch { key: key(), subresource: None, body }
    }
}

/// The key of the namespace that has the labels.
pub fn key() -> ObjectKey {
    ObjectKey::new(id::NAMESPACES, "", NAMESPACE)
}

/// The labels of `kube-system` in a new cluster.
pub fn initial_labels() -> Value {
    ClosedDefault::ALL.into_iter().map(|default| (default.label().to_owned(), json!(CLOSED))).collect::<Value>()
}
