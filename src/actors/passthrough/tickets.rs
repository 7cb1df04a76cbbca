//! Connections that other nodes have announced: whose each is, until it comes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::senders;
use shoal_api::credentials::authn::ConnectionOrigin;
use shoal_api::server::listen::route::Ticket;
use shoal_mesh::address::Class;
use shoal_mesh::router::Protocol;
use shoal_mesh::sender::Senders;

/// How long an announced connection is waited for.
const GOOD_FOR: Duration = Duration::from_secs(5);
/// Most that are waited for.
const MAX_WAITING: usize = 4_096;
/// Most of one node once half of all are taken.
const MAX_OF_ONE: usize = MAX_WAITING / 8;

/// The messages.
pub struct Announcements;

impl Protocol for Announcements {
    const ACTOR: &'static str = "api/connections";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Announce;
    type Answer = Ticket;

    fn senders(_: &Announce) -> Senders {
        senders::API_CLIENTS
    }
}

/// A connection is about to come.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Announce {
    /// Where its client is.
    pub client: SocketAddr,
}

/// Tickets that were given and not shown yet.
#[derive(Default)]
pub struct Tickets(Mutex<BTreeMap<Ticket, (ConnectionOrigin, Instant)>>);

impl Tickets {
    /// Waits for the connection of `client` under `ticket`. False where too many are waited for.
    pub fn give(&self, ticket: Ticket, client: ConnectionOrigin, now: Instant) -> bool {
        let mut waiting = self.0.lock();
        if waiting.len() >= MAX_WAITING / 2 {
            waiting.retain(|_, (_, given)| now - *given < GOOD_FOR);
            let of_one = waiting.values().filter(|(other, _)| other.via == client.via).count();
            if waiting.len() >= MAX_WAITING || (waiting.len() >= MAX_WAITING / 2 && of_one >= MAX_OF_ONE) {
                return false;
            }
        }
        waiting.insert(ticket, (client, now));
        true
    }

    /// Whose connection shows `ticket`; nobody's the second time, and after a while.
    pub fn redeem(&self, ticket: &Ticket, now: Instant) -> Option<ConnectionOrigin> {
        let (client, given) = self.0.lock().remove(ticket)?;
        (now - given < GOOD_FOR).then_some(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::NodeId;

    fn ticket(number: usize) -> Ticket {
        (number as u128).to_be_bytes()
    }

    fn client(node: &str) -> ConnectionOrigin {
        ConnectionOrigin { address: ([192, 0, 2, 1], 9).into(), via: Some(NodeId(node.into())) }
    }

    #[test]
    fn a_ticket_is_good_once_and_for_a_while() {
        let (tickets, start) = (Tickets::default(), Instant::now());
        assert!(tickets.give(ticket(1), client("w"), start) && tickets.give(ticket(2), client("w"), start));
        assert_eq!(tickets.redeem(&ticket(1), start), Some(client("w")));
        assert_eq!(tickets.redeem(&ticket(1), start), None);
        assert_eq!(tickets.redeem(&ticket(2), start + GOOD_FOR), None);
    }

    #[test]
    fn no_node_takes_all_the_room_and_what_is_too_old_makes_some() {
        let (tickets, start) = (Tickets::default(), Instant::now());
        let greedy = (0..MAX_WAITING).filter(|number| tickets.give(ticket(*number), client("greedy"), start)).count();
        assert_eq!(greedy, MAX_WAITING / 2);
        assert!(tickets.give(ticket(MAX_WAITING), client("other"), start));
        assert!(tickets.give(ticket(0), client("greedy"), start + GOOD_FOR));
        assert_eq!(tickets.0.lock().len(), 1);
    }
}
