//! Preserves the addresses and routes of a pod's network namespace.
//!
//! gVisor moves them into its own network stack. After the sandbox has ended, as by an OOM kill, its successor would find
//! none. Like `ip address save` and `ip address restore`, this stores the kernel's netlink messages and replays them.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use nix::libc::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REQUEST, RTM_GETADDR, RTM_GETROUTE, RTM_NEWADDR};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

use crate::netns;

/// The size of `nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The size of `rtmsg`, the larger of the two requests.
const REQUEST_BYTES: usize = 12;
/// The offset of `ifa_scope`, which is 0 for a global address.
const SCOPE_OFFSET: usize = HEADER_BYTES + 3;
/// Message types below this one are netlink's own, and end a dump.
const FIRST_DATA_TYPE: u16 = 16;
/// The kernel sends at most 32 KiB at a time.
const BUFFER_BYTES: usize = 32 << 10;

/// Saves the configuration of `namespace` in `file` if it has a global address, and otherwise restores the saved one.
pub(super) fn save_or_restore(namespace: &Path, file: &Path) -> io::Result<()> {
    let open = || -> io::Result<OwnedFd> {
        netns::enter(namespace).map_err(io::Error::other)?;
        Ok(socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?)
    };
    let opened = std::thread::scope(|scope| scope.spawn(open).join());
    let socket = opened.map_err(|_| io::Error::other("failed to enter the pod's network namespace"))??;
    let mut saved = dump(&socket, RTM_GETADDR)?;
    if messages(&saved).any(|message| kind(message) == RTM_NEWADDR && message.get(SCOPE_OFFSET) == Some(&0)) {
        saved.extend(dump(&socket, RTM_GETROUTE)?);
        return fs::write(file, saved);
    }
    let saved = fs::read(file).unwrap_or_default();
    // Twice, because a route can precede the route to its gateway. The kernel rejects duplicates; no response is read.
    for message in messages(&saved).chain(messages(&saved)) {
        let body = message.get(HEADER_BYTES..).unwrap_or_default();
        request(&socket, kind(message), NLM_F_CREATE | NLM_F_EXCL, body)?;
    }
    Ok(())
}

fn dump(socket: &OwnedFd, request_type: u16) -> io::Result<Vec<u8>> {
    request(socket, request_type, NLM_F_DUMP, &[0; REQUEST_BYTES])?;
    let mut all = Vec::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        for message in messages(buffer.get(..length).unwrap_or_default()) {
            if kind(message) < FIRST_DATA_TYPE {
                return Ok(all);
            }
            all.extend_from_slice(message);
        }
    }
}

fn request(socket: &OwnedFd, kind: u16, flags: i32, body: &[u8]) -> io::Result<()> {
    let mut message = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes().to_vec();
    message.extend(kind.to_ne_bytes());
    message.extend(((flags | NLM_F_REQUEST) as u16).to_ne_bytes());
    message.resize(HEADER_BYTES, 0);
    message.extend_from_slice(body);
    send(socket.as_raw_fd(), &message, MsgFlags::empty())?;
    Ok(())
}

fn messages(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(*bytes.first_chunk::<4>()?) as usize;
        let (message, rest) = bytes.split_at_checked(length.max(HEADER_BYTES).next_multiple_of(4))?;
        bytes = rest;
        Some(message)
    })
}

fn kind(message: &[u8]) -> u16 {
    message.get(4..).and_then(<[u8]>::first_chunk::<2>).map_or(0, |bytes| u16::from_ne_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::netns::NamespaceKind;

    #[test]
    fn gvisor_successor_finds_the_addresses_and_routes_of_the_pod() {
        let directory = tempfile::tempdir().unwrap();
        let shell = |script: &str| {
            let output = Command::new("sh").args(["-ec", script]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let in_new_network = || {
            netns::unshare_and_pin(directory.path(), &[NamespaceKind::Net], "", None).unwrap();
            let (pin, file) = (netns::pin_path(directory.path(), NamespaceKind::Net), directory.path().join("saved"));
            shell(
                "ip link add eth0 type veth peer name other; ip link set other up; ip link set eth0 up
                ip address add 192.0.2.2/24 dev eth0; ip route add default via 192.0.2.1",
            );
            save_or_restore(&pin, &file).unwrap();
            assert_eq!(shell("ip -4 address flush dev eth0; ip -4 route"), "");
            save_or_restore(&pin, &file).unwrap();
            netns::unpin(directory.path()).unwrap();
            shell("ip -4 route")
        };
        let routes = std::thread::scope(|scope| scope.spawn(in_new_network).join().unwrap());
        assert!(routes.contains("default via 192.0.2.1") && routes.contains("src 192.0.2.2"), "{routes}");
    }
}
