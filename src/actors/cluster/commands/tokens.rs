//! Tokens for the pods of a worker, which has no signing key: a voter makes them, as the node that the certificate names.

use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::pacer::Pacer;
use super::{Repeat, ask_voter};
use crate::agent::tokens::TokenSource;
use crate::cluster::senders;
use crate::refused::RefusedStatus;
use shoal_kube::status::Status;
use shoal_mesh::address::{Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_model::json_text::{self, MAX_MESSAGE_VALUES};
use shoal_store::Store;

/// The messages.
pub struct TokenCalls;

/// What is asked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TokenCall {
    /// Of the service account.
    pub namespace: String,
    /// Of the service account.
    pub name: String,
    /// A `TokenRequest`, as text: JSON's parser bounds its depth.
    pub body: String,
}

impl Protocol for TokenCalls {
    const ACTOR: &'static str = "tokens";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = TokenCall;
    type Answer = Result<Value, RefusedStatus>;

    fn senders(_: &TokenCall) -> Senders {
        senders::COMMANDS
    }
}

/// Where this node's pods get their tokens. A replica makes them `here`, for workers too.
pub fn source(here: Arc<dyn TokenSource>, store: &Store, mesh: &Mesh) -> Arc<dyn TokenSource> {
    if store.is_worker() {
        return Arc::new(VoterTokens(store.clone(), mesh.clone()));
    }
    mesh.exports().serve::<TokenCalls>(TokenCalls::ACTOR, Arc::new(WorkerTokens(here.clone(), Pacer::default())));
    here
}

struct WorkerTokens(Arc<dyn TokenSource>, Pacer);

#[async_trait]
impl Handler<TokenCalls> for WorkerTokens {
    async fn handle(&self, from: &NodeId, call: TokenCall) -> Result<Result<Value, RefusedStatus>, Rejection> {
        let body = json_text::read_with_limit(call.body.as_bytes(), MAX_MESSAGE_VALUES)
            .map_err(|error| Rejection::UnknownMessage(error.to_string()))?;
        let _turn = self.1.admit().await;
        let made = self.0.request(&from.0, (&call.namespace, &call.name), body).await;
        Ok(made.map_err(|status| RefusedStatus::from(&status)))
    }
}

struct VoterTokens(Store, Mesh);

#[async_trait]
impl TokenSource for VoterTokens {
    async fn request(&self, _: &str, (namespace, name): (&str, &str), body: Value) -> Result<Value, Status> {
        let call = TokenCall { namespace: namespace.into(), name: name.into(), body: body.to_string() };
        Ok(ask_voter::<TokenCalls>(&self.0, &self.1, call, Repeat::Freely).await??)
    }
}
