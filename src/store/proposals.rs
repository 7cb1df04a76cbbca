//! Concurrent proposals, passed to the consensus threads in groups.
//!
//! A proposal that is sent alone wakes a consensus thread and the log's writer, and usually gets a sync of its own. A
//! group shares those costs. Every member can send its group, so none depends on another being polled.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// A group of this size is sent at once, so that its sync overlaps with the work on the next requests.
const MAX_GROUP: usize = 16;
/// The longest time that a proposal waits for the other tasks of its thread.
const GATHER_TIMEOUT: Duration = Duration::from_millis(2);

/// Commands, each with the channel for its result.
type Members<C, R> = Vec<(C, oneshot::Sender<R>)>;

/// The side of the requests.
pub struct ProposalQueue<C, R> {
    open: Mutex<OpenGroup<C, R>>,
    groups: mpsc::Sender<Members<C, R>>,
}

/// The side of the consensus threads.
pub struct Proposer<C, R> {
    groups: mpsc::Receiver<Members<C, R>>,
    relays: Vec<(oneshot::Receiver<R>, Option<oneshot::Sender<R>>)>,
}

struct OpenGroup<C, R> {
    number: u64,
    members: Members<C, R>,
}

/// Both sides of a queue of at most `max_groups` groups.
pub fn channel<C, R>(max_groups: usize) -> (ProposalQueue<C, R>, Proposer<C, R>) {
    let (sender, receiver) = mpsc::channel(max_groups);
    let open = Mutex::new(OpenGroup { number: 0, members: Vec::new() });
    (ProposalQueue { open, groups: sender }, Proposer { groups: receiver, relays: Vec::new() })
}

impl<C, R> ProposalQueue<C, R> {
    /// Returns the result of `command`, or `None` if its outcome is unknown.
    ///
    /// The other runnable tasks of this thread run first, so that they can join the group. On an idle thread that takes
    /// no time. No other thread can take over a task that has yielded, so a timeout frees it from a busy thread.
    pub async fn propose(&self, command: C) -> Option<R> {
        let (reply, result) = oneshot::channel();
        let (number, is_full) = self.join(command, reply);
        if !is_full {
            let _ = tokio::time::timeout(GATHER_TIMEOUT, tokio::task::yield_now()).await;
        }
        self.send(number);
        result.await.ok()
    }

    /// Returns the number of the open group, and whether it is now full.
    fn join(&self, command: C, reply: oneshot::Sender<R>) -> (u64, bool) {
        let mut open = self.open.lock();
        open.members.push((command, reply));
        (open.number, open.members.len() >= MAX_GROUP)
    }

    /// Sends the group `number`, unless another member has done so.
    fn send(&self, number: u64) {
        let mut open = self.open.lock();
        if open.number == number {
            open.number += 1;
            let members = std::mem::take(&mut open.members);
            drop(open);
            // A failure closes the members' channels.
            let _ = self.groups.try_send(members);
        }
    }
}

impl<C, R> Proposer<C, R> {
    /// Waits for the next group and relays results until then. Cancelled proposals are left out.
    pub async fn next_group(&mut self) -> Option<Members<C, R>> {
        let next = std::future::poll_fn(|context| {
            self.poll_relays(context);
            self.groups.poll_recv(context)
        });
        let mut members = next.await?;
        members.retain(|(_, reply)| !reply.is_closed());
        Some(members)
    }

    /// Sends the value of `result` to `reply` when it arrives.
    pub fn relay(&mut self, result: oneshot::Receiver<R>, reply: oneshot::Sender<R>) {
        self.relays.push((result, Some(reply)));
    }

    /// Polls all of them, because Raft never responds for an entry that a snapshot has replaced.
    fn poll_relays(&mut self, context: &mut Context<'_>) {
        self.relays.retain_mut(|(result, reply)| {
            let Poll::Ready(result) = Pin::new(result).poll(context) else {
                return reply.as_ref().is_some_and(|reply| !reply.is_closed());
            };
            if let (Ok(result), Some(reply)) = (result, reply.take()) {
                let _ = reply.send(result);
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_proposals_are_grouped_and_get_their_own_results() {
        let (queue, mut proposer) = channel::<usize, usize>(4);
        let requests = async move { join_all((0..MAX_GROUP + 3).map(|nth| queue.propose(nth))).await };
        let consensus = async {
            let mut sizes = Vec::new();
            while let Some(group) = proposer.next_group().await {
                sizes.push(group.len());
                for (command, reply) in group {
                    let (sender, result) = oneshot::channel();
                    sender.send(command).unwrap();
                    proposer.relay(result, reply);
                }
            }
            sizes
        };
        let (results, sizes) = tokio::join!(requests, consensus);
        assert_eq!(results, (0..MAX_GROUP + 3).map(Some).collect::<Vec<_>>());
        assert_eq!(sizes, [MAX_GROUP, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_proposal_is_left_out_and_a_stopped_proposer_blocks_no_request() {
        let (queue, mut proposer) = channel::<u8, u8>(4);
        assert!(queue.propose(1).now_or_never().is_none());
        let consensus = async {
            let group = proposer.next_group().await.unwrap();
            group.into_iter().map(|(command, _)| command).collect::<Vec<_>>()
        };
        assert_eq!(tokio::join!(queue.propose(2), consensus), (None, vec![2]));
        drop(proposer);
        assert_eq!(queue.propose(3).await, None);
    }
}
