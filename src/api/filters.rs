//! The filters that every request passes before it reaches a handler. `Service::new` lists them in their order.

pub(crate) mod audit;
pub(crate) mod authentication;
pub(crate) mod authorization;
pub(crate) mod chain;
pub(crate) mod context;
pub(crate) mod fairness;
pub(crate) mod impersonation;
pub(crate) mod limits;
pub(crate) mod login_limits;
pub(crate) mod observation;
pub(crate) mod refusals;
pub(crate) mod seats;
pub(crate) mod shares;
pub(crate) mod user_shares;
