//! The pod, Service and link-local ranges are closed.
