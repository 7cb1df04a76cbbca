//! Access to the reader of exec probes, for the fuzz target `worker`.

/// Reads `output` as that of a probe's command.
pub async fn read_probe_output(output: Vec<u8>) -> String {
    super::collect(Some(Box::new(std::io::Cursor::new(output)))).await
}
