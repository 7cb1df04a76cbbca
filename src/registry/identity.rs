//! Who asks: the user and groups that a connection or a control actor acts as.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use shoal_kube::strategy::Requester;
use shoal_plan::rights::ACCOUNT_PREFIX;
pub use shoal_plan::rights::controllers::CONTROLLER_PREFIX;

/// The group that may do everything.
pub const MASTERS: &str = "system:masters";
/// The group of nodes.
pub const NODES: &str = "system:nodes";
/// What the names of nodes start with.
pub const NODE_PREFIX: &str = "system:node:";
const ANONYMOUS: &str = "system:anonymous";
/// The group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The group of anonymous clients.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";

/// A user and its groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Common name of a client certificate, or the name of a control actor.
    pub user: Arc<str>,
    /// Organizations of a client certificate.
    pub groups: Vec<Arc<str>>,
    /// Tells it from others of its name, before and after; empty where it has none.
    pub uid: Arc<str>,
    /// What else its credentials say.
    pub extra: Arc<BTreeMap<String, Vec<String>>>,
    /// Somebody else acts as it.
    impersonated: bool,
    /// It is a control actor of this process: no certificate says that.
    controls: bool,
    /// It is a node's agent, not a client with a node's name.
    is_agent: bool,
}

impl Identity {
    /// A user with exactly these groups. See [`Identity::authenticated`].
    pub fn new(user: &str, groups: &[&str]) -> Self {
        let groups = groups.iter().copied().map(Arc::from).collect();
        Self {
            user: user.into(),
            groups,
            uid: Arc::default(),
            extra: Arc::default(),
            impersonated: false,
            controls: false,
            is_agent: false,
        }
    }

    /// The same, with what else is known of it.
    #[must_use]
    pub fn known_as(self, uid: &str, extra: BTreeMap<String, Vec<String>>) -> Self {
        Self { uid: uid.into(), extra: extra.into(), ..self }
    }

    /// Adds the group that Kubernetes gives to the result of authentication or impersonation: `system:unauthenticated`
    /// for the anonymous user, and `system:authenticated` for a user that is in neither group.
    #[must_use]
    pub fn authenticated(mut self) -> Self {
        let group = if self.is_anonymous() { UNAUTHENTICATED } else { AUTHENTICATED };
        if !self.is_in(group) && !self.is_in(UNAUTHENTICATED) {
            self.groups.push(group.into());
        }
        self
    }

    /// The same, as whom somebody else acts.
    #[must_use]
    pub fn impersonated(self) -> Self {
        Self { impersonated: true, ..self }
    }

    /// Whether nobody has said who it is.
    pub fn is_unknown(&self) -> bool {
        self.is_anonymous() && !self.impersonated
    }

    /// A caller that showed no credentials.
    pub fn anonymous() -> Self {
        Self::new(ANONYMOUS, &[UNAUTHENTICATED])
    }

    /// The cluster's administrator.
    pub fn admin() -> Self {
        Self::new("kubernetes-admin", &[MASTERS, AUTHENTICATED])
    }

    /// A service account: who a pod is.
    pub fn account(namespace: &str, name: &str) -> Self {
        let own = format!("system:serviceaccounts:{namespace}");
        Self::new(&format!("{ACCOUNT_PREFIX}{namespace}:{name}"), &["system:serviceaccounts", &own, AUTHENTICATED])
    }

    /// A control actor.
    pub fn controller(name: &str) -> Self {
        Self {
            controls: true,
            ..Self::new(&format!("{CONTROLLER_PREFIX}{name}"), &["system:controllers", AUTHENTICATED])
        }
    }

    /// A node's agent.
    pub fn node(name: &str) -> Self {
        Self { is_agent: true, ..Self::new(&format!("{NODE_PREFIX}{name}"), &[NODES, AUTHENTICATED]) }
    }

    /// Whether it is a node's agent. A client that authenticates as a node, or impersonates one, is not.
    pub fn is_agent(&self) -> bool {
        self.is_agent
    }

    /// Whether it is a control actor, which has the rights of its compiled-in role. A user of such a name is none.
    pub fn is_controller(&self) -> bool {
        self.controls
    }

    /// The node that it is; `None` for everybody else.
    pub fn node_name(&self) -> Option<&str> {
        self.user.strip_prefix(NODE_PREFIX).filter(|name| !name.is_empty() && self.is_in(NODES))
    }

    /// The namespace of a ServiceAccount; `None` for other users.
    pub fn account_namespace(&self) -> Option<&str> {
        self.user.strip_prefix(ACCOUNT_PREFIX)?.split_once(':').map(|(namespace, _)| namespace)
    }

    /// What it is called where fields that it writes are managed by name.
    pub fn manager_name(&self) -> &str {
        match self.user.strip_prefix(CONTROLLER_PREFIX) {
            Some(name) => name,
            None if self.node_name().is_some() => "node",
            None => "unknown",
        }
    }

    /// Whether no credentials were shown.
    pub fn is_anonymous(&self) -> bool {
        &*self.user == ANONYMOUS
    }

    /// The user's groups.
    pub fn each_group(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().map(|group| &**group)
    }

    /// The same as texts.
    pub fn all_groups(&self) -> Vec<String> {
        self.each_group().map(str::to_owned).collect()
    }

    /// Whether the user is in `group`.
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|one| &**one == group)
    }
}

impl Requester for Identity {
    fn user_info(&self) -> Value {
        let mut user = json!({ "username": &*self.user, "groups": self.all_groups() });
        if !self.uid.is_empty() {
            user["uid"] = (&*self.uid).into();
        }
        if !self.extra.is_empty() {
            user["extra"] = json!(*self.extra);
        }
        user
    }
}
