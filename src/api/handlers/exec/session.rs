//! The parts of an exec or attach session that WebSocket and SPDY share.

use serde_json::{Value, json};

/// Terminal sizes are small; more is not read at once.
pub(super) const SIZE_BYTES: usize = 256;
/// How much output is read at a time.
pub(super) const READ_BYTES: usize = 16 << 10;

/// What the client wants of the streams.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wants {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// A terminal's size as clients write it.
pub(super) fn size(data: &[u8]) -> Option<(u16, u16)> {
    if data.len() > SIZE_BYTES {
        return None;
    }
    let asked: Value = serde_json::from_slice(data).ok()?;
    let side = |name: &str| asked.get(name).and_then(Value::as_u64).and_then(|side| u16::try_from(side).ok());
    Some((side("Width")?, side("Height")?))
}

/// How a session's end is written: as a `Status` since the fourth version, as text on failure before.
pub(super) fn written(end: &Value, protocol: &str) -> Vec<u8> {
    if protocol.starts_with("v4.") || protocol.starts_with("v5.") {
        return end.to_string().into_bytes();
    }
    let failed = end.get("status").is_some_and(|status| status != "Success");
    let message = end.get("message").and_then(Value::as_str).filter(|_| failed);
    message.unwrap_or_default().as_bytes().to_owned()
}

/// The `Status` that ends a session.
pub(super) fn ended(code: Option<i32>) -> Value {
    let failure = |message: String, reason: &str, cause: Value| {
        json!({
            "metadata": {}, "status": "Failure", "message": message, "reason": reason,
            "details": { "causes": [cause] },
        })
    };
    match code {
        Some(0) => json!({ "metadata": {}, "status": "Success" }),
        Some(code) => failure(
            format!("command terminated with non-zero exit code: exit status {code}"),
            "NonZeroExitCode",
            json!({ "reason": "ExitCode", "message": code.to_string() }),
        ),
        None => failure(
            "failed to get the exit code of the command".into(),
            "InternalError",
            json!({ "message": "the session was lost" }),
        ),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn terminal_size_above_the_limit_is_ignored() {
        let padded = |bytes: usize| super::size(format!("{:bytes$}", r#"{"Width":80,"Height":24}"#).as_bytes());
        assert_eq!([256, 257].map(padded), [Some((80, 24)), None]);
    }
}
