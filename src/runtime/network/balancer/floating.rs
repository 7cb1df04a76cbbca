//! The floating address of the API on this node's link.
//!
//! The address has a short lifetime that its holder renews. If the node process is killed, the kernel removes the
//! address, so the machine stops answering ARP and NDP for an API that it no longer serves.

use std::net::IpAddr;

use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage, CacheInfo};

use super::LinkAddresses;
use crate::Error;
use crate::network::link::{self, local};
use crate::network::{Cidr, IpFamily, host_ranges};
use crate::nft::{self, NftFamily};
use shoal_node::net::ranges::HostRange;

/// Seconds after the last renewal at which the kernel removes the address.
const LIFETIME_SECONDS: u32 = 5;
/// The nftables table that exists while this machine may have the address.
const TABLE: &str = "shoal-api-address";

impl LinkAddresses {
    /// Adds or renews a floating address on the link of the node's address, and announces it. Call it every second.
    ///
    /// # Errors
    /// If the node has no address of that family, the host needs the address for something else, or the kernel refuses.
    pub async fn renew_floating(&self, address: IpAddr) -> Result<(), Error> {
        let all = self.found().await?;
        let is_node = |ip: IpAddr| self.node.contains(&ip) && IpFamily::of(address).has(ip);
        let index = all.iter().find(|one| local(one).is_some_and(is_node)).map(|one| one.header.index);
        let index =
            index.ok_or_else(|| Error::System(format!("no link has a node address in the family of {address}")))?;
        // Renewing would give a lifetime to an address that an administrator has configured.
        if all.iter().any(|one| local(one) == Some(address) && !is_floating(one)) {
            return Err(Error::System(format!("{address} is already configured on this machine")));
        }
        if all.iter().all(|one| local(one) != Some(address))
            && let Some(reason) = conflict(address, &host_ranges::read("").await?)
        {
            return Err(Error::System(format!("{reason}; set api.address to an unused address")));
        }
        let mut request = link::new_address(&self.host, index, address, Cidr::single(address).prefix()).replace();
        let mut lifetimes = CacheInfo::default();
        // The preferred lifetime stays zero, so that IPv6 does not choose the address as a source.
        lifetimes.ifa_valid = LIFETIME_SECONDS;
        request.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetimes));
        let renewed = async {
            request.execute().await?;
            self.announce(index, address).await
        };
        renewed.await.map_err(|error| link::failed("add the address", &address.to_string(), &error))
    }

    /// Keeps the kernel from refusing connections to the address while no process listens on `port`.
    ///
    /// Between the death of the node process and the next holder's announcement, clients then retransmit their SYN
    /// instead of failing. Established connections are still reset: only the reset that answers a SYN has the sequence
    /// number 0 (RFC 9293, section 3.10.7.1).
    ///
    /// # Errors
    /// If `nft` fails.
    pub async fn suppress_refusals(&self, address: IpAddr, port: u16) -> Result<(), Error> {
        let NftFamily { family, ip, .. } = NftFamily::at(address);
        let rule = format!("{ip} saddr {address} tcp sport {port} tcp flags & rst == rst tcp sequence 0 drop");
        let chain = format!("chain resets {{\ntype filter hook output priority raw; policy accept;\n{rule}\n}}");
        nft::apply(&format!("{}table {ip} {TABLE} {{\n{chain}\n}}\n", nft::drop_table(*family, TABLE))).await
    }

    /// Removes a floating address if this machine has it.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub async fn release_floating(&self, address: IpAddr) -> Result<(), Error> {
        for one in self.found().await?.into_iter().filter(|one| local(one) == Some(address) && is_floating(one)) {
            link::allow(nix::libc::EADDRNOTAVAIL, self.host.address().del(one).execute().await)
                .map_err(|error| link::failed("remove the address", &address.to_string(), &error))?;
        }
        nft::apply(&nft::drop_table(IpFamily::of(address), TABLE)).await
    }
}

/// Why the host must not take `address`. Announcing the gateway's address would cut off the whole subnet.
fn conflict(address: IpAddr, host: &[HostRange]) -> Option<String> {
    host.iter().filter(|one| !one.occupied.is_route).find_map(|one| {
        let range = one.occupied.range;
        if range == Cidr::single(address) {
            return Some(format!("it is {}", one.description));
        }
        let is_reserved =
            address.is_ipv4() && range.prefix() < 31 && [range.network(), range.last()].contains(&address);
        is_reserved.then(|| format!("it is the network or broadcast address of {range}"))
    })
}

pub(super) fn is_floating(message: &AddressMessage) -> bool {
    let is_single = local(message).is_some_and(|ip| message.header.prefix_len == Cidr::single(ip).prefix());
    let expires = |attribute: &AddressAttribute| matches!(attribute, AddressAttribute::CacheInfo(times) if times.ifa_valid <= LIFETIME_SECONDS);
    is_single && message.attributes.iter().any(expires)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floating_address_is_neither_the_gateway_nor_the_broadcast_address() {
        let host = [
            HostRange::subnet("192.0.2.0/24".parse().unwrap(), "the subnet".to_owned()),
            HostRange::host("the gateway", "192.0.2.1".parse().unwrap()),
            HostRange::route("192.0.2.100/32".parse().unwrap(), "a route".to_owned()),
        ];
        let reason = |address: &str| conflict(address.parse().unwrap(), &host);
        assert_eq!(reason("192.0.2.1").unwrap(), "it is the gateway 192.0.2.1");
        assert_eq!(reason("192.0.2.255").unwrap(), "it is the network or broadcast address of 192.0.2.0/24");
        assert_eq!(reason("192.0.2.100"), None);
    }
}
