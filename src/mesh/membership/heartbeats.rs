//! A replica's side of the heartbeats of workers with bounded views.

use foca::State;

use super::core::FullMembership;
use super::rings::affinity;
use super::roster::{MemberRecord, MemberState};
use super::swim::Id;
use super::wire::{DatagramBody, Item};
use shoal_model::Timestamp;

impl FullMembership {
    /// Starts to probe the workers whose heartbeats are late.
    pub(super) fn monitor_workers(&mut self, now: Timestamp) {
        if !self.sync.settled || self.monitor.due.is_some_and(|due| due > now) {
            return;
        }
        let mut acts = Vec::new();
        {
            let shared = &mut *self.shared.lock();
            self.monitor.refresh(&mut shared.roster, &self.settings, now);
            let roster = &shared.roster;
            if !roster.is_monitoring() {
                return;
            }
            self.detector.forget_workers(roster);
            let contact = self.monitor.last_quorum_contact(roster, shared.now);
            self.detector.quorum_contact = contact;
            self.detector.worker_allowance = self.monitor.lag_allowance();
            if shared.now.since(contact) > self.settings.successor_period * 2 {
                self.detector.cancel_worker_checks();
                return;
            }
            if roster.replicas().is_empty() {
                // No replica is left whose responses would restore this node's health.
                self.detector.health.better();
            }
            for slot in self.monitor.overdue_workers(roster, &self.settings, shared.now) {
                let Some(worker) = roster.name(slot) else { continue };
                // The worker falls back to the same replica, so both need only one new connection.
                let others = roster.replicas().iter().filter_map(|slot| Some((*slot, roster.get(*slot)?)));
                let alive = others.filter(|(_, replica)| replica.standing == MemberState::Alive);
                let relay = alive.max_by_key(|(_, replica)| affinity(&replica.name.0, &worker.0)).map(|(slot, _)| slot);
                acts.extend(self.detector.probe_worker(slot, relay, (now, shared.now), roster));
            }
        }
        for act in acts {
            self.carry_out(act);
        }
    }

    /// Records a heartbeat. Unlike other datagrams, it does not soften a report of the worker's death into a suspicion:
    /// the worker talks to no other replica, so only this one can make it take a new number.
    pub(super) fn take_heartbeat(&mut self, now: Timestamp, from: Id, digest: u64, wants_reply: bool, own: &Item<'_>) {
        if self.shared.lock().roster.name(from.slot).is_none_or(|name| *name.0 != *own.name) {
            return;
        }
        self.update(now, from, own.incarnation, State::Alive, true);
        self.learn(from.slot, own, true);
        let (is_accepted, is_monitoring) = {
            let shared = &mut *self.shared.lock();
            (shared.roster.note_heartbeat(from, shared.now), shared.roster.is_monitoring())
        };
        if !is_accepted {
            self.send_record(from.slot, from.slot);
        }
        if !is_monitoring {
            self.sync.note_unexpected_heartbeat(now, &self.settings);
        }
        if is_monitoring && digest != self.monitor.digest {
            self.send_summary(from.slot);
        } else if !is_monitoring && self.monitor.releases_workers(now) {
            self.send_frame(from.slot, DatagramBody::Release);
        } else if wants_reply {
            self.send_frame(from.slot, DatagramBody::Summary { digest, part: 0, parts: 0, items: Vec::new() });
        }
    }

    /// Sends the bounded view to a member that may be a worker and sends no heartbeats here. Returns true if the member
    /// is known to accept it, and so needs no other members.
    pub(super) fn offer_bounded_view(&mut self, slot: u32) -> bool {
        let accepts = {
            let shared = self.shared.lock();
            let is_candidate = |record: &&MemberRecord| {
                let is_replica = record.current().is_some() && record.is_replica();
                !is_replica && shared.now.since(record.heartbeat_at) > self.settings.successor_period * 4
            };
            let Some(record) = shared.roster.get(slot).filter(is_candidate) else { return false };
            if !shared.roster.is_monitoring() {
                return false;
            }
            record.current().is_some_and(|told| told.meta.supports_bounded_view())
        };
        self.send_summary(slot);
        accepts
    }

    fn send_summary(&mut self, slot: u32) {
        for part in self.monitor.summary.clone() {
            self.send(slot, part);
        }
    }
}
