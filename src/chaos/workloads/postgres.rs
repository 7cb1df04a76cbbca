//! A minimal PostgreSQL client: protocol 3.0, trust authentication, one simple query per connection.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::history::MAX_RECORDS;

/// The body of the startup message: protocol version 3.0 and the user, which also names the database.
const STARTUP: &[u8] = b"\0\x03\0\0user\0postgres\0\0";
/// The `Terminate` message.
const TERMINATE: &[u8] = b"X\0\0\0\x04";
/// Largest accepted message from the server.
const MAX_MESSAGE_BYTES: u32 = 1 << 20;
/// Bytes before the value in a `DataRow` with one column: the column count and the value's length.
const ROW_HEADER_BYTES: usize = 6;

/// Runs a statement that returns at most one column. Success means that the server has committed it.
///
/// # Errors
/// If the connection fails or the server reports an error. The statement may have been committed nevertheless.
pub async fn query(server: SocketAddr, statement: &str) -> io::Result<Vec<String>> {
    let mut stream = BufReader::new(TcpStream::connect(server).await?);
    stream.write_all(&frame(b"", STARTUP)?).await?;
    read_until_ready(&mut stream).await?;
    stream.write_all(&frame(b"Q", format!("{statement}\0").as_bytes())?).await?;
    let rows = read_until_ready(&mut stream).await?;
    // The statement is committed, even if the connection breaks now.
    let _ = stream.write_all(TERMINATE).await;
    Ok(rows)
}

fn frame(tag: &[u8], body: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(body.len() + 4).map_err(io::Error::other)?;
    Ok([tag, &length.to_be_bytes(), body].concat())
}

/// Reads messages up to `ReadyForQuery`, and returns the rows among them.
async fn read_until_ready(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<String>> {
    let mut rows = Vec::new();
    while rows.len() <= MAX_RECORDS {
        let (tag, length) = (stream.read_u8().await?, stream.read_u32().await?);
        let length = length.checked_sub(4).filter(|length| *length <= MAX_MESSAGE_BYTES);
        let mut body = vec![0; length.ok_or_else(|| io::Error::other("invalid message length"))? as usize];
        stream.read_exact(&mut body).await?;
        match tag {
            b'Z' => return Ok(rows),
            b'D' => rows.push(String::from_utf8_lossy(body.get(ROW_HEADER_BYTES..).unwrap_or_default()).into_owned()),
            b'E' => return Err(io::Error::other(String::from_utf8_lossy(&body).replace('\0', " "))),
            b'R' if body != [0; 4] => return Err(io::Error::other("the server requires a password")),
            _ => {}
        }
    }
    Err(io::Error::other("too many rows"))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(messages: &[(&[u8], &[u8])]) -> Result<Vec<String>, String> {
        let bytes: Vec<u8> = messages.iter().flat_map(|(tag, body)| frame(tag, body).unwrap()).collect();
        read_until_ready(&mut bytes.as_slice()).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn only_ready_for_query_acknowledges_a_statement() {
        let row: (&[u8], &[u8]) = (b"D", b"\0\x01\0\0\0\x0242");
        assert_eq!(read(&[row, (b"C", b"SELECT 1\0"), (b"Z", b"I")]).await, Ok(vec!["42".to_owned()]));
        assert!(read(&[(b"C", b"INSERT 0 1\0")]).await.is_err());
        assert!(read(&[(b"E", b"Mdisk full\0"), (b"Z", b"I")]).await.unwrap_err().contains("disk full"));
        assert!(read(&[(b"R", b"\0\0\0\x05salt")]).await.unwrap_err().contains("password"));
    }
}
