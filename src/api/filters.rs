//! The filters that every request passes before it reaches a handler.

pub(crate) mod fairness;
pub(crate) mod impersonation;
pub(crate) mod refusals;
pub(crate) mod shares;
pub(crate) mod turn;
