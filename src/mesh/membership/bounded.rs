//! Membership of a worker with a bounded view. The worker neither probes nor gossips.
//!
//! It sends heartbeats to the replica that monitors it. Each carries the digest of the worker's view, and the replica
//! responds with the current view if that differs. The view is replaced as a whole, so a lost datagram needs no repair.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::effect::{Effect, MembershipCounts, Recipient, Seed};
use super::rings::affinity;
use super::roster::{MemberInfo, MemberRecord, MemberState, generation_of, member};
use super::settings::{LATE, is_credible};
use super::sync::RENEW_PERIOD;
use super::wire::{DatagramBody, FOCA, Frame, Item, MAX_SUMMARY_PARTS};
use super::writers::{ItemsWriter, heartbeat};
use crate::member::{Life, Meta, View};
use shoal_model::{CollectTree as _, NodeId, SharedSort as _, Timestamp};

/// One heartbeat in this many requests a reply. If the monitor fails, its successor usually probes the worker sooner.
const REPLY_EVERY: u32 = 4;
/// After this many heartbeats without a reply from any replica, the view shows the replicas as suspect.
const SUSPECT_AFTER_MISSED: u32 = 4;
/// After this many, the worker starts again from its seeds. The replicas may now run a release without heartbeats.
const RESTART_AFTER_MISSED: u32 = 20;

pub(super) struct BoundedMembership {
    pub me: MemberRecord,
    pub effects: Vec<Effect>,
    pub counts: MembershipCounts,
    /// When the next heartbeat is sent; `None` once this node has left.
    pub due: Option<Timestamp>,
    /// Whether this node must return to a full view.
    pub is_released: bool,
    period: Duration,
    /// The view, without this node.
    members: BTreeMap<NodeId, MemberRecord>,
    digest: u64,
    /// The digest of the view that is being received, and its parts so far.
    incoming: (u64, BTreeMap<u8, Vec<MemberRecord>>),
    /// The replicas, in the order in which this node tries them. The first is its monitor.
    replicas: Vec<NodeId>,
    heartbeats: u32,
    /// How late the last heartbeat was sent.
    lag: Duration,
    /// Consecutive heartbeats that requested a reply without getting one: from the monitor, and from any replica.
    missed_by_monitor: u32,
    missed_by_all: u32,
    /// Selects the replica that also gets heartbeats while the monitor does not reply.
    fallback: usize,
    renewed_at: Option<Timestamp>,
}

impl BoundedMembership {
    /// Starts with the `replicas` that this node knows, until the view from `monitor` is complete.
    pub(super) fn new(
        me: MemberRecord,
        replicas: Vec<MemberRecord>,
        monitor: &NodeId,
        period: Duration,
        now: Timestamp,
    ) -> Self {
        Self {
            me,
            effects: vec![Effect::Changed],
            counts: MembershipCounts::default(),
            due: Some(now),
            is_released: false,
            period,
            members: replicas.into_iter().map(|record| (record.name.clone(), record)).collect_tree(),
            digest: 0,
            incoming: (0, BTreeMap::new()),
            replicas: vec![monitor.clone()],
            heartbeats: 0,
            lag: Duration::ZERO,
            missed_by_monitor: 0,
            missed_by_all: 0,
            fallback: 0,
            renewed_at: None,
        }
    }

    pub(super) fn view(&self) -> View {
        let members = self.members.values().chain([&self.me]).filter_map(|record| {
            let mut member = member(record)?;
            member.life = self.life_of(record)?;
            Some((member.node.clone(), member))
        });
        View {
            me: self.me.name.clone(),
            members: members.collect_tree(),
            local_health: 0,
            is_bounded: true,
            clock: None,
        }
    }

    /// The state of a member of the view, and the version of its metadata.
    pub(super) fn member(&self, node: &NodeId) -> Option<(Life, u64)> {
        let record = if *node == self.me.name { &self.me } else { self.members.get(node)? };
        Some((self.life_of(record)?, record.told.as_ref().map_or(0, |told| told.version)))
    }

    /// The known replicas, as seeds of a full view.
    pub(super) fn seeds(&self) -> Vec<Seed> {
        let seed = |record: &MemberRecord| {
            Some(Seed { node: Some(record.name.clone()), address: *record.told.as_ref()?.meta.addresses.first()? })
        };
        self.members.values().filter_map(seed).collect()
    }

    /// Sends the heartbeat if it is due.
    pub(super) fn tick(&mut self, now: Timestamp) {
        let Some(due) = self.due.filter(|due| *due <= now) else { return };
        self.lag = now.since(due);
        if self.lag > LATE {
            // This node is overloaded, and the reply may be waiting to be read. Another connection would add to the load.
            self.missed_by_monitor = self.missed_by_monitor.min(1);
            self.missed_by_all = self.missed_by_all.saturating_sub((self.missed_by_all <= SUSPECT_AFTER_MISSED).into());
        }
        self.due = Some(now + self.period);
        let wants_reply = self.missed_by_monitor > 0 || self.heartbeats.is_multiple_of(REPLY_EVERY);
        self.heartbeats = self.heartbeats.wrapping_add(1);
        if self.missed_by_all > 2 {
            self.fallback = self.fallback.wrapping_add(1);
        }
        let fallback = 1 + self.fallback % self.replicas.len().saturating_sub(1).max(1);
        let fallback = self.replicas.get(fallback).filter(|_| self.missed_by_monitor > 1);
        for replica in self.replicas.first().into_iter().chain(fallback).cloned().collect::<Vec<_>>() {
            self.send_heartbeat(&replica, wants_reply);
        }
        // Heartbeats are counted instead of time, so that a pause of this node counts as one.
        self.missed_by_monitor = self.missed_by_monitor.saturating_add(wants_reply.into());
        self.missed_by_all = self.missed_by_all.saturating_add(wants_reply.into());
        self.is_released |= self.missed_by_all > RESTART_AFTER_MISSED;
        if self.missed_by_all == SUSPECT_AFTER_MISSED + 1 {
            self.effects.push(Effect::Changed);
        }
    }

    pub(super) fn receive(&mut self, now: Timestamp, from: &NodeId, bytes: &[u8]) {
        // Members that still have full views gossip to this node.
        if self.due.is_none() || *from == self.me.name || bytes.first() == Some(&FOCA) {
            return;
        }
        let Ok(frame) = Frame::decode(bytes) else {
            self.counts.malformed += 1;
            return;
        };
        match frame.body {
            DatagramBody::Summary { digest, part, parts, items } => {
                self.note_reply(from);
                self.take_part(now, digest, (part, parts), &items);
            }
            DatagramBody::Ping { check, number, incarnation, suspected, origin } => {
                if suspected {
                    self.refute(now, number, incarnation, MemberState::Suspect);
                }
                let body = DatagramBody::Ack { check, origin };
                self.send(from, Frame { number: self.me.number, incarnation: self.me.incarnation, body }.encode());
            }
            DatagramBody::Items { items, .. } => {
                let own = items.iter().find(|item| *item.name == *self.me.name.0);
                if own.is_some_and(|own| self.refute(now, own.number, own.incarnation, own.standing)) {
                    self.send_heartbeat(from, true);
                }
            }
            DatagramBody::Ask { .. } | DatagramBody::Heartbeat { .. } => self.introduce_replicas(from),
            DatagramBody::Release => self.is_released |= self.replicas.contains(from),
            _ => {}
        }
    }

    /// Changes this node's metadata; the next heartbeat carries it. A change of the load alone is ignored.
    pub(super) fn tell(&mut self, mut meta: Meta) {
        let Some(told) = &self.me.told else { return };
        let present = &*told.meta;
        if (Meta { version: present.version, load_millicores: present.load_millicores, ..meta.clone() }) == *present {
            return;
        }
        meta.version = meta.version.max(present.version.saturating_add(1));
        let info = MemberInfo { generation: told.generation, version: meta.version, left: false, meta: meta.into() };
        self.me.told = Some(info.into());
        self.effects.push(Effect::Changed);
    }

    /// Notifies the replicas that this node leaves the cluster.
    pub(super) fn leave(&mut self) {
        let Some(told) = self.due.take().and(self.me.told.as_deref()) else { return };
        let (generation, version) = (generation_of(self.me.number), told.version.saturating_add(1));
        self.me.told = Some(MemberInfo { generation, version, left: true, meta: told.meta.clone() }.into());
        self.me.standing = MemberState::Down;
        let mut writer = ItemsWriter::new(self.me.number, self.me.incarnation);
        writer.add(&self.me);
        let goodbye = writer.finish("");
        for replica in self.replicas.clone() {
            self.send(&replica, goodbye.clone());
        }
    }

    fn life_of(&self, record: &MemberRecord) -> Option<Life> {
        let is_cut_off = self.missed_by_all > SUSPECT_AFTER_MISSED && record.name != self.me.name;
        record.life().map(|life| if life == Life::Alive && is_cut_off { Life::Suspect } else { life })
    }

    fn note_reply(&mut self, from: &NodeId) {
        if std::mem::take(&mut self.missed_by_all) > SUSPECT_AFTER_MISSED {
            self.effects.push(Effect::Changed);
        }
        if self.replicas.first() == Some(from) {
            (self.missed_by_monitor, self.fallback) = (0, 0);
        }
    }

    fn take_part(&mut self, now: Timestamp, digest: u64, (part, parts): (u8, u8), items: &[Item<'_>]) {
        if digest == self.digest || part >= parts || usize::from(parts) > MAX_SUMMARY_PARTS {
            return;
        }
        if self.incoming.0 != digest {
            self.incoming = (digest, BTreeMap::new());
        }
        let others = items.iter().filter(|item| *item.name != *self.me.name.0 && is_credible(item.number, now));
        self.incoming.1.insert(part, others.map(|item| item.to_record(now)).collect());
        if self.incoming.1.len() < parts.into() {
            return;
        }
        let records = std::mem::take(&mut self.incoming.1).into_values().flatten();
        let before = std::mem::replace(&mut self.members, records.map(|one| (one.name.clone(), one)).collect_tree());
        for (name, record) in &mut self.members {
            let same = before.get(name).filter(|old| (old.number, old.standing) == (record.number, record.standing));
            record.since = same.map_or(now, |old| old.since);
        }
        self.digest = digest;
        self.effects.push(Effect::Changed);
        self.rank_replicas();
    }

    fn rank_replicas(&mut self) {
        let mut replicas: Vec<_> = self.members.values().filter(|record| record.is_replica()).collect();
        replicas.shared_sort_by_key(|replica| (replica.standing, Reverse(affinity(&replica.name.0, &self.me.name.0))));
        let Some(monitor) = replicas.first().map(|replica| replica.name.clone()) else { return };
        let replicas = replicas.into_iter().map(|replica| replica.name.clone()).collect();
        if std::mem::replace(&mut self.replicas, replicas).first() != Some(&monitor) {
            (self.missed_by_monitor, self.fallback) = (0, 0);
            self.send_heartbeat(&monitor, true);
        }
    }

    /// Overrides what a replica holds of this node, by SWIM's rules. Returns whether that changed this node's identity.
    fn refute(&mut self, now: Timestamp, number: u64, incarnation: u16, standing: MemberState) -> bool {
        let is_current = number == self.me.number;
        let is_suspect = is_current && standing == MemberState::Suspect && incarnation >= self.me.incarnation;
        // Two nodes of one name would otherwise outbid each other without pause.
        let may_outbid = self.renewed_at.is_none_or(|at| now.since(at) >= RENEW_PERIOD);
        let is_outbid = number > self.me.number && may_outbid && is_credible(number, now);
        if is_suspect && incarnation < u16::MAX {
            self.me.incarnation = incarnation + 1;
        } else if is_suspect || is_outbid || (is_current && standing == MemberState::Down) {
            (self.me.number, self.me.incarnation) = (number.saturating_add(1), 0);
            self.renewed_at = Some(now);
            self.counts.renewed += 1;
        } else {
            return false;
        }
        self.effects.push(Effect::Changed);
        true
    }

    /// Responds to a node that uses this one as a seed. An empty response also lets a replica see that this node runs.
    fn introduce_replicas(&mut self, to: &NodeId) {
        let mut writer = ItemsWriter::new(self.me.number, self.me.incarnation);
        for replica in self.replicas.iter().filter_map(|name| self.members.get(name)) {
            if replica.standing == MemberState::Alive {
                writer.add(replica);
            }
        }
        self.send(to, writer.finish(""));
    }

    fn send_heartbeat(&mut self, to: &NodeId, wants_reply: bool) {
        let lag_ms = u8::try_from(self.lag.as_millis()).unwrap_or(u8::MAX);
        self.send(to, heartbeat(&self.me, self.digest, wants_reply, lag_ms));
    }

    fn send(&mut self, to: &NodeId, bytes: Bytes) {
        self.effects.push(Effect::Send { to: Recipient::Member(to.clone()), bytes });
    }
}
