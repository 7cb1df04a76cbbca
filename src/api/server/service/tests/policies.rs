//! Admission policies, through the API.

mod authorization_webhook;
mod fixtures;
mod mutating;
mod validating;
mod writes;
