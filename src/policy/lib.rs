//! Decisions of admission and audit, as pure functions of a request and its configuration.
