//! The open connections of one port, bounded in all and for each client, so that one client cannot lock the others out.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio::task::{Id, JoinSet};

use shoal_model::Cidr;

/// Connections at once at one port; one client, or one /64 of IPv6, may have half of them.
pub const MAX_CONNECTIONS: usize = 20_000;

/// Their tasks, which end when this is dropped.
pub struct OpenConnections {
    tasks: JoinSet<()>,
    clients: BTreeMap<Id, Cidr>,
    counts: BTreeMap<Cidr, usize>,
    most: usize,
}

impl OpenConnections {
    /// Room for `most`.
    pub fn new(most: usize) -> Self {
        Self { tasks: JoinSet::new(), clients: BTreeMap::new(), counts: BTreeMap::new(), most }
    }

    /// Serves a connection, or drops it where there is no room; gives whether it is served.
    pub fn serve(&mut self, from: IpAddr, connection: impl Future<Output = ()> + Send + 'static) -> bool {
        let client = client_network(from);
        if self.count() >= self.most || self.counts.get(&client).is_some_and(|open| *open >= self.most / 2) {
            return false;
        }
        *self.counts.entry(client).or_default() += 1;
        self.clients.insert(self.tasks.spawn(connection).id(), client);
        true
    }

    /// Waits until all connections have ended.
    pub async fn ended(mut self) {
        while self.tasks.join_next().await.is_some() {}
    }

    /// How many have not ended.
    pub fn count(&mut self) -> usize {
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            let task = ended.map_or_else(|error| error.id(), |(task, ())| task);
            if let Some(client) = self.clients.remove(&task)
                && let Some(open @ 2..) = self.counts.remove(&client)
            {
                self.counts.insert(client, open - 1);
            }
        }
        self.tasks.len()
    }
}

/// The addresses that count as one client: an IPv4 address, or a /64 of IPv6.
pub fn client_network(address: IpAddr) -> Cidr {
    let address = address.to_canonical();
    Cidr::new(address, 64).unwrap_or(Cidr::single(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_client_gets_half_of_the_room() {
        let mut open = OpenConnections::new(4);
        open.serve("fd00::1".parse().unwrap(), async {});
        while open.count() > 0 {
            tokio::task::yield_now().await;
        }
        let clients = ["fd00::1", "fd00::2", "fd00::3", "10.0.0.1", "10.0.0.2", "10.0.0.3"];
        let served = clients.map(|from| open.serve(from.parse().unwrap(), std::future::pending()));
        assert_eq!(served, [true, true, false, true, true, false]);
    }
}
