//! The door through which actors write: a planner's command, carried out by the API's own request path.

use std::sync::Arc;

use async_trait::async_trait;

use shoal_kube::status::{Reason, Status};
use shoal_model::Revision;
use shoal_plan::Command;
use shoal_registry::authz::{self, Authorizer};
use shoal_registry::identity::{CONTROLLER_PREFIX, Identity, NODE_PREFIX};
use shoal_registry::{Caller, Registry};
use shoal_store::Fence;

/// Carries out commands with the admission, strategy and store that clients' requests pass.
#[async_trait]
pub trait Executor: Send + Sync + 'static {
    /// Does `command` as `identity` (e.g. `system:controller:deployment`), on behalf of the request `cause` (0: none).
    /// Answers the revision that the write made; `None` where nothing had to be written.
    ///
    /// # Errors
    /// As a client would see it. A conflict means: plan again from a newer snapshot.
    async fn execute(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status>;

    /// Like [`Executor::execute`], for a command of a controller's plan. It fails with a conflict during a restore.
    ///
    /// # Errors
    /// As [`Executor::execute`].
    async fn execute_planned(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        self.execute(identity, cause, command).await
    }

    /// A revision that no acknowledged write is newer than, whoever made it. Where nobody else writes, the oldest.
    ///
    /// # Errors
    /// Where no quorum answers.
    async fn newest(&self) -> Result<Revision, Status> {
        Ok(Revision(0))
    }
}

async fn newest(registry: &Registry) -> Result<Revision, Status> {
    registry.store().barrier().await.map_err(|error| Status::new(Reason::ServiceUnavailable, error.to_string()))
}

/// The registry as the door: every identity that actors use is one that the API knows. It holds control actors to their roles.
#[async_trait]
impl Executor for Registry {
    async fn execute(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        Self::execute(self, &Caller::new(identity_of(identity), cause), command).await
    }

    async fn execute_planned(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        let caller = Caller { pauses_for_restore: true, ..Caller::new(identity_of(identity), cause) };
        Self::execute(self, &caller, command).await
    }

    async fn newest(&self) -> Result<Revision, Status> {
        newest(self).await
    }
}

/// The door of a control actor: once a newer epoch of it has begun, everything is refused.
pub struct Fenced {
    /// The door.
    pub registry: Arc<Registry>,
    /// The actor and its epoch.
    pub fence: Fence,
}

impl Fenced {
    fn caller(&self, identity: &str, cause: u64) -> Caller {
        Caller { fence: Some(self.fence.clone()), ..Caller::new(identity_of(identity), cause) }
    }
}

#[async_trait]
impl Executor for Fenced {
    async fn execute(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        self.registry.execute(&self.caller(identity, cause), command).await
    }

    async fn execute_planned(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        let caller = Caller { pauses_for_restore: true, ..self.caller(identity, cause) };
        self.registry.execute(&caller, command).await
    }

    async fn newest(&self) -> Result<Revision, Status> {
        newest(&self.registry).await
    }
}

/// The door of nodes' agents: what they ask is authorized as a request to the API is.
pub struct Authorized {
    /// The door.
    pub registry: Arc<Registry>,
    /// Who may do what.
    pub authorizer: Arc<dyn Authorizer>,
}

#[async_trait]
impl Executor for Authorized {
    async fn execute(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        let caller = Caller::new(identity_of(identity), cause);
        if let Err(denial) = authz::check(&*self.authorizer, &authz::action_of(&caller.identity, &command)) {
            self.registry.audit_command(&caller, &command).set_outcome(denial.code, Some(&denial));
            return Err(denial);
        }
        self.registry.execute(&caller, command).await
    }
}

fn identity_of(name: &str) -> Identity {
    match name.strip_prefix(NODE_PREFIX) {
        Some(node) => Identity::node(node),
        None => Identity::controller(name.strip_prefix(CONTROLLER_PREFIX).unwrap_or(name)),
    }
}
