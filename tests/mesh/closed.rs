//! What a cluster with default settings refuses, and how an upgraded cluster adopts those defaults.

mod access;
mod encrypt;
mod filter;
mod join;
mod proxy;
mod site;
