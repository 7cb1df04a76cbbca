//! Objects in; the route table and the statuses out.

mod gateways;
mod rig;
mod routes;
