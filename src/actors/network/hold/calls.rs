//! The mesh calls between the nodes that hold connections and the leader that scales workloads.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::senders;
use shoal_mesh::address::Class;
use shoal_mesh::router::Protocol;
use shoal_mesh::sender::Senders;
use shoal_model::{ObjectKey, Revision};

/// A node's idle time for each Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityReport {
    pub idle: Vec<(ObjectKey, Duration)>,
    /// False from release 0.2.0, which does not count relayed connections, and whose closures do not expire.
    #[serde(default)]
    pub is_complete: bool,
}

/// Requests a node's idle times. The node answers when its rules and its edge process have reached the revision.
pub struct ActivityCalls;

/// Reports to the leader the Services for which a node holds connections.
pub struct WakeCalls;

impl Protocol for ActivityCalls {
    const ACTOR: &'static str = "network/activity";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Revision;
    type Answer = Result<ActivityReport, String>;

    fn senders(_: &Revision) -> Senders {
        Senders::Voters
    }
}

impl Protocol for WakeCalls {
    const ACTOR: &'static str = "autoscaling/wake";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Vec<ObjectKey>;
    type Answer = ();

    fn senders(_: &Vec<ObjectKey>) -> Senders {
        senders::REPORTS
    }
}
