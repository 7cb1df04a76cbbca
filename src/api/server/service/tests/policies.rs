//! Admission policies, through the API.

mod fixtures;
mod mutating;
mod validating;
mod writes;
