//! Names and limits that both the node and the client use.

use std::time::Duration;

/// What kubectl keeps of its client-side applies.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The pod name that lists all deleted pods of a namespace. No pod can have it.
pub const ALL_PODS: &str = "_";
/// The user's annotation: the idle time after which the workload sleeps.
pub const SLEEP_AFTER: &str = "shoal.dev/sleep-after";
/// The planner's annotation on a sleeping workload: the replicas to wake up with.
pub const ASLEEP_ANNOTATION: &str = "shoal.dev/asleep";
/// The annotation of a Service that has a `ServiceHold` as JSON.
pub const HOLD_ANNOTATION: &str = "shoal.dev/hold";
/// The administrator's kubeconfig in the data directory of the node that founded the cluster.
pub const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";
/// The data directory that `run` goes to `/run` for.
pub const SYSTEM_DATA: &str = "/var/lib/shoal";
/// Longest lifetime of a token: it is a secret that lies around.
pub const MAX_TOKEN_TTL: Duration = Duration::from_hours(365 * 24);
/// The prefix of the paths that explain scheduling, plans and routes.
pub const EXPLAIN_PREFIX: &str = "/shoal/v1/explain/";
/// The API of the usage history.
pub const HISTORY_API_VERSION: &str = "history.shoal.dev/v1";
/// The message of the response for a path that is not served.
pub const NO_SUCH_PATH: &str = "the server could not find the requested resource";
