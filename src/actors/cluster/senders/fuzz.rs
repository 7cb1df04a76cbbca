//! Requests of the mesh from a member that does not vote, read as their handlers read them, up to the check of the sender:
//! for fuzzing.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{of_authority, of_replica};
use crate::cluster::authority_client::AuthorityRequest;
use crate::cluster::commands::{Request, Sent};
use crate::reach;
use shoal_kube::resource::id;
use shoal_mesh::identity::Keys;
use shoal_mesh::sender::{NoReplicas, Sender, Senders};
use shoal_model::message_pack::decode_named;
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::Snapshot;
use shoal_registry::authz::{action_of, node};
use shoal_registry::identity::Identity;
use shoal_store::PeerRequest;

/// What the first byte of an input chooses.
const KINDS: [fn(&[u8]) -> Option<bool>; 5] = [replica, authority, keys, commands, pods];

/// Reads the request that `bytes` are: the first one says whose, the rest is as it travels. Gives whether it came by the check;
/// `None` where it is no request.
pub fn fuzz(bytes: &[u8]) -> Option<bool> {
    let (kind, body) = bytes.split_first()?;
    KINDS.get(usize::from(*kind) % KINDS.len()).and_then(|read| read(body))
}

/// Requests to begin with, one of each kind that can be made from nothing.
pub fn seeds() -> Vec<Vec<u8>> {
    let encoded = |kind: u8, request: Vec<u8>| [vec![kind], request].concat();
    let key = ObjectKey::new(id::PODS, "default", "a");
    let command = Sent::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: Some(0) };
    vec![
        encoded(0, pack(&PeerRequest::ReadIndex { remind: true, follows: None, dated: true })),
        encoded(0, pack(&PeerRequest::Compact(Revision(7)))),
        encoded(0, pack(&PeerRequest::Canvass { last: None, asker: None, to: None })),
        encoded(1, pack(&AuthorityRequest::Remove(NodeId("a".into())))),
        encoded(3, pack(&Request { cause: 7, command })),
    ]
}

fn pack(request: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(request).unwrap_or_default()
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    decode_named(body).ok()
}

fn passes(senders: &Senders) -> bool {
    senders.check(&Sender { node: NodeId("learner".into()), votes: false }, &NoReplicas).is_ok()
}

fn replica(body: &[u8]) -> Option<bool> {
    read(body).map(|request: PeerRequest| passes(&of_replica(&request)))
}

fn authority(body: &[u8]) -> Option<bool> {
    read(body).map(|ask: AuthorityRequest| passes(&of_authority(&ask)))
}

fn keys(body: &[u8]) -> Option<bool> {
    read(body).map(|_: Keys| passes(&super::KEYS))
}

/// What a node of a cluster without any object may ask.
fn commands(body: &[u8]) -> Option<bool> {
    let command = read::<Request>(body)?.command.read().ok()?;
    let identity = Identity::node("learner");
    let action = action_of(&identity, &command);
    Some(node::decide("learner", action.verb, action.object.as_ref()?, &Snapshot::default()).is_ok())
}

fn pods(body: &[u8]) -> Option<bool> {
    reach::reads(body).then(|| passes(&super::PODS))
}
