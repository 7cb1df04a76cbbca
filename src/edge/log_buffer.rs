//! Log lines of the edge process, held until the node process collects them, so that logging never blocks a request.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

/// Bytes of lines that are held; beyond that the oldest are dropped.
const MAX_BYTES: usize = 4 << 20;

/// A writer that takes one line per write. Clones share one buffer.
#[derive(Clone, Default)]
pub struct LogBuffer(Arc<Mutex<Lines>>);

#[derive(Default)]
struct Lines {
    lines: VecDeque<String>,
    bytes: usize,
    dropped: u64,
}

impl LogBuffer {
    /// Takes the held lines, and the number of lines dropped since the last call.
    pub(crate) fn take(&self) -> (String, u64) {
        let taken = std::mem::take(&mut *self.0.lock());
        (taken.lines.into_iter().collect(), taken.dropped)
    }
}

impl io::Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(bytes).into_owned();
        let mut held = self.0.lock();
        held.bytes += line.len();
        held.lines.push_back(line);
        while held.bytes > MAX_BYTES
            && let Some(oldest) = held.lines.pop_front()
        {
            held.bytes -= oldest.len();
            held.dropped += 1;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_buffer_that_is_not_collected_drops_its_oldest_lines() {
        let mut buffer = LogBuffer::default();
        for letter in ["a", "b", "c"] {
            buffer.write_all(letter.repeat(MAX_BYTES / 2).as_bytes()).unwrap();
        }
        let (text, dropped) = buffer.take();
        assert_eq!((text.len(), text.starts_with('b'), text.ends_with('c'), dropped), (MAX_BYTES, true, true, 1));
        assert_eq!(buffer.take(), (String::new(), 0));
    }
}
