//! Streams in memory, for the fuzz target `worker`.

use super::{ReceiveStream, SendStream};

impl ReceiveStream for std::io::Cursor<Vec<u8>> {}

impl SendStream for tokio::io::Sink {
    fn set_priority(&self, _: i32) {}
}
