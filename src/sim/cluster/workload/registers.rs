//! Clients that read, write, compare-and-swap and delete a few registers through their own node.

use rand::RngExt as _;

use super::{ClusterUser, pause, value_of};
use crate::cluster::history::Ask;
use shoal_model::ObjectKey;
use shoal_world::entropy::Rng;

/// How much is asked for.
#[derive(Debug, Clone, Copy)]
pub struct RegisterLoad {
    /// Clients on each node.
    pub clients: usize,
    /// Registers that all clients share.
    registers: u32,
    /// Longest wait between two operations of a client, in milliseconds.
    pause_ms: u64,
}

/// Where only stores run.
pub const OF_STORES: RegisterLoad = RegisterLoad { clients: 2, registers: 8, pause_ms: 300 };
/// Beside the work of whole nodes: seldom enough that all operations on a register can be put in order.
pub const OF_NODES: RegisterLoad = RegisterLoad { clients: 1, registers: 2, pause_ms: 2_500 };

/// Operates without end.
pub async fn operate_for_ever(user: ClusterUser, load: RegisterLoad, mut rng: Rng) {
    while !user.shared.is_quiet() {
        pause(&mut rng, 5, load.pause_ms).await;
        let key = format!("r{}", rng.random_range(0..load.registers));
        let ask = match rng.random_range(0..100) {
            0..45 => Ask::Read,
            _ if !user.may_write() => Ask::Read,
            45..75 => Ask::Write(Some(user.shared.fresh())),
            75..82 => Ask::Write(None),
            _ => {
                let record = user.store.get(&ObjectKey::new(super::REGISTERS, "", &key));
                let expected = record.and_then(|record| value_of(&record.value));
                Ask::Swap { expected, new: user.shared.fresh() }
            }
        };
        user.operate(&key, ask, None).await;
    }
}
