//! The row for the dashboard.

use crate::settings::parse;
use crate::settings::row::{Setting, one};

/// A cluster setting, because voters can share an origin: a page without a sandbox could use another voter's dashboard.
pub(super) const SETTINGS: &[Setting] = &[one(
    "dashboard.enabled",
    "true or false",
    "If false, the API does not serve the dashboard at `/ui`, and pages from `pods/proxy`, `services/proxy` and extension API servers run without a browser sandbox.",
    |s, v| parse::truth(v).map(|enabled| s.node.api.is_dashboard_enabled = enabled),
)
.on_restart()];
