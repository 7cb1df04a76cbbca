//! The feature level as an input of the planners.

use super::inputs::Input;

/// Present once every replica serves the resources of Kubernetes 1.37. Until then, the API rejects their objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewResourcesServed;

impl Input for NewResourcesServed {}

/// Present once every node can create and remove the directories of NFS volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NfsProvisioning;

impl Input for NfsProvisioning {}

/// Present once every node enforces the restrictions of [`crate::cluster::defaults`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClosedDefaultsLevel;

impl Input for ClosedDefaultsLevel {}
