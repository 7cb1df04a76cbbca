//! Entries of the log as bytes, with the Secrets in them encrypted.

use std::io;

use bytes::Bytes;
use openraft::EntryPayload;

use super::{Keyring, covers};
use crate::OpAction;
use crate::raft::{LogCommand, Types, log_store};
use shoal_model::ObjectKey;

type Entry = openraft::Entry<Types>;

/// First byte of an entry with encrypted values. No MessagePack begins so: older releases refuse it.
const ENCRYPTED: u8 = 0xc1;
/// The usual size of an entry beside its keys and values.
const FRAMING_BYTES: usize = 256;
/// What is said of a value that cannot be decrypted.
pub const NO_KEY: &str = "failed to decrypt a Secret: it was encrypted with a key that is not in store.key_file";

/// As it is written.
///
/// # Errors
/// Where it cannot be.
pub fn encode(entry: &Entry, keys: Option<&Keyring>) -> io::Result<Bytes> {
    let EntryPayload::Normal(LogCommand::Txn(txn) | LogCommand::Once(_, txn)) = &entry.payload else {
        return log_store::encode(entry);
    };
    let Some(keys) = keys.filter(|_| txn.ops.iter().any(|op| covers(&op.key.resource))) else {
        let mut bytes = Vec::with_capacity(txn.bytes() + FRAMING_BYTES);
        rmp_serde::encode::write(&mut bytes, entry).map_err(io::Error::other)?;
        return Ok(bytes.into());
    };
    let entry = with_secrets(entry.clone(), |key, value| keys.encrypt(key, value))?;
    Ok([&[ENCRYPTED], &log_store::encode(&entry)?[..]].concat().into())
}

/// As it was written.
///
/// # Errors
/// Where it is not readable; [`io::ErrorKind::InvalidData`] where its key is not here.
pub fn decode(bytes: &Bytes, keys: Option<&Keyring>) -> io::Result<Entry> {
    if bytes.first() != Some(&ENCRYPTED) {
        return log_store::decode(bytes);
    }
    with_secrets(log_store::decode(&bytes.slice(1..))?, |key, value| {
        keys.and_then(|keys| keys.decrypt(key, value)).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, NO_KEY))
    })
}

fn with_secrets(mut entry: Entry, change: impl Fn(&ObjectKey, &[u8]) -> io::Result<Vec<u8>>) -> io::Result<Entry> {
    if let EntryPayload::Normal(LogCommand::Txn(txn) | LogCommand::Once(_, txn)) = &mut entry.payload {
        for op in txn.ops.iter_mut().filter(|op| covers(&op.key.resource)) {
            if let OpAction::Put { value, .. } = &mut op.action {
                *value = change(&op.key, value)?.into();
            }
        }
    }
    Ok(entry)
}
