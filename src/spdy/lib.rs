//! SPDY/3.1 framing and a client for port forwarding. The server and the tests of both are in `shoal-api`.

pub mod client;
pub mod frame;
pub mod headers;
