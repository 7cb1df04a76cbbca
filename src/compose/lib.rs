//! Compose files. `load` reads them into a `project`, and `translate` turns that into Kubernetes objects.

pub mod load;
pub mod project;
pub mod translate;
