//! The dashboard as a browser sees it, on a real store.

mod browser;
mod isolation;
mod issuer;
mod oidc;
mod pages;
mod requests;
mod sessions;
mod sockets;
