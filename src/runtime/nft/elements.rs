//! Small changes of set elements as one netlink transaction, on a socket that stays open.
//!
//! Closing a netfilter socket after a deletion waits for an RCU grace period, so every run of `nft` costs some 20 ms more.

use std::collections::BTreeMap;
use std::net::IpAddr;

use rtnetlink::sys::Socket;

use super::generation;
use super::kept::Element;
use super::netfilter::{HEADER, NESTED, REQUEST, message, open, with_header};
use shoal_model::CollectTree as _;
use shoal_world::task::spawn_blocking;

/// Most elements of a transaction: it has to fit the socket's default send buffer.
const MAX_ELEMENTS: usize = 512;
/// Of `linux/netfilter/nfnetlink.h`, `nf_tables.h` and `linux/netlink.h`.
const BATCH: [u16; 2] = [16, 17];
const SUBSYSTEM: u16 = 10;
const ADD: (u16, u16) = ((SUBSYSTEM << 8) | 0x0c, REQUEST | 0x400);
const DELETE: (u16, u16) = ((SUBSYSTEM << 8) | 0x0e, REQUEST);
const FAMILIES: [(&str, u8); 4] = [("inet", 1), ("ip", 2), ("bridge", 7), ("ip6", 10)];
/// Bytes of a link's name (`IFNAMSIZ`).
const LINK_NAME: usize = 16;

/// The types of the key and of the value of each plain set, as its declaration spells them.
pub struct SetTypes(BTreeMap<String, (String, String)>);

impl SetTypes {
    /// Reads declarations of one line that have a type and nothing else.
    pub fn of(frame: &str) -> Self {
        let declared = |line: &str| {
            let (head, types) = line.trim().strip_suffix("; }")?.split_once(" { type")?;
            let (name, types) = (head.split_once(' ')?.1, types.split_once(' ')?.1);
            let (key, value) = types.split_once(" : ").unwrap_or((types, ""));
            (!types.contains(';')).then(|| (name.to_owned(), (key.to_owned(), value.to_owned())))
        };
        Self(frame.lines().filter_map(declared).collect_tree())
    }

    /// The transaction for a table of `family`; `None` where it is large, or about another kind of set.
    pub fn encode(&self, family: &str, table: &str, removed: &[Element], added: &[Element]) -> Option<Vec<u8>> {
        let (_, family) = FAMILIES.into_iter().find(|(name, _)| *name == family)?;
        if removed.len() + added.len() > MAX_ELEMENTS {
            return None;
        }
        let [mut bytes, end] = BATCH.map(|kind| {
            let mut mark = message(kind, REQUEST, 0, &[]);
            mark.splice(HEADER + 2.., SUBSYSTEM.to_be_bytes());
            mark
        });
        for (verb, elements) in [(DELETE, removed), (ADD, added)] {
            for element in elements {
                let (key, value) = self.0.get(&element.set)?;
                let mut parts = nested(1, &data(key, &element.key)?);
                if verb == ADD && !value.is_empty() {
                    parts.extend(nested(2, &data(value, &element.value)?));
                }
                let list = [name(1, table), name(2, &element.set), nested(3, &nested(1, &parts))];
                bytes.extend(message(verb.0, verb.1, family, &list.concat()));
            }
        }
        bytes.extend(end);
        Some(bytes)
    }
}

/// Commits a transaction, and gives the socket for the next one with the kernel's count of changes; `None` where it was refused.
pub async fn commit(socket: Option<Socket>, transaction: Vec<u8>) -> Option<(Socket, u32)> {
    let socket = socket.or_else(|| open().ok())?;
    let send = move || {
        socket.send(&transaction, 0).ok()?;
        // The kernel answers a transaction only with errors, which then come in place of the count.
        let count = generation::read_from(&socket).ok()?;
        Some((socket, count))
    };
    spawn_blocking(send).await.ok()?
}

fn data(types: &str, text: &str) -> Option<Vec<u8>> {
    if types == "verdict" {
        return verdict(text);
    }
    let mut bytes = Vec::new();
    for (kind, part) in types.split(" . ").zip(text.split(" . ")) {
        match kind {
            "inet_proto" | "meta l4proto" => bytes.push(part.parse().ok()?),
            "ifname" => bytes.extend(part.trim_matches('"').bytes().chain(std::iter::repeat(0)).take(LINK_NAME)),
            "ether_addr" => {
                for byte in part.split(':') {
                    bytes.push(u8::from_str_radix(byte, 16).ok()?);
                }
            }
            _ if kind == "inet_service" || kind.ends_with(" dport") => {
                bytes.extend(part.parse::<u16>().ok()?.to_be_bytes());
            }
            _ if kind.starts_with("numgen") => bytes.extend(part.parse::<u32>().ok()?.to_ne_bytes()),
            _ => match part.parse().ok()? {
                IpAddr::V4(address) => bytes.extend(address.octets()),
                IpAddr::V6(address) => bytes.extend(address.octets()),
            },
        }
        // Each part of a concatenation fills whole registers.
        if kind != types {
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
    }
    Some(with_header(1, &bytes))
}

fn verdict(text: &str) -> Option<Vec<u8>> {
    let (code, chain): (i32, _) = match text.split_once(' ') {
        None if text == "drop" => (0, Vec::new()),
        Some(("jump", chain)) => (-3, name(2, chain)),
        Some(("goto", chain)) => (-4, name(2, chain)),
        _ => return None,
    };
    Some(nested(2, &[with_header(1, &code.to_be_bytes()), chain].concat()))
}

fn nested(kind: u16, attributes: &[u8]) -> Vec<u8> {
    with_header(kind | NESTED, attributes)
}

fn name(kind: u16, text: &str) -> Vec<u8> {
    with_header(kind, &[text.as_bytes(), &[0]].concat())
}
