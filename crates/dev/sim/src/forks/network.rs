//! Time, clients and messages of a run of forks.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest, Request, RequestHeader};
use quoin_api::history::HistoryId;
use quoin_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use quoin_node::{Urgency, wire};
use quoin_raft::{Body, Message, StepError};
use quoin_store::{
    AnnouncedSnapshot, Checkpoint, ReceivedDatabase, Store, TRANSFER_BATCH_BYTES, TransferOrigin,
    TransferReceiver, WriteOptions,
};

use super::host::v3_keys;
use super::{ForkBug, ForkWorld, SETTLE_TICKS};
use crate::check::{CheckResult, Violation, ensure};
use crate::operator::histories::database_of;
use crate::operator::unexpected;
use crate::simulation::data_dir;

/// Maximum number of messages that one input may trigger.
const MESSAGES_MAX: usize = 100_000;

/// A Raft message in flight, with the history that its sender states.
#[derive(Debug)]
pub(super) struct ForkPacket {
    pub(super) sender: usize,
    pub(super) history: HistoryId,
    pub(super) message: Message,
    /// The state of a snapshot message.
    pub(super) state: Option<Checkpoint>,
}

/// The program whose snapshots the leader imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForkSnapshot {
    Quoin,
    Etcd34,
    Etcd37,
}

impl ForkWorld {
    pub(super) fn settle(&mut self) -> CheckResult {
        (0..SETTLE_TICKS).try_for_each(|_| self.tick())
    }

    pub(super) fn tick(&mut self) -> CheckResult {
        for host in 0..self.hosts.len() {
            if self.hosts[host].is_waiting {
                self.start_blank(host)?;
            }
            let Some(process) = &mut self.hosts[host].process else { continue };
            process.node.tick();
            if !process.is_published && !process.node.raft().leader().is_none() {
                process.is_published = true;
                self.publish(host);
            }
            self.flush(host)?;
        }
        Ok(())
    }

    /// Writes a v3 key and a v2 key through each leader.
    pub(super) fn write(&mut self) -> CheckResult {
        for host in self.leaders() {
            let key = Bytes::from(format!("k{}", self.serial));
            let put = Some(PutRequest { key, ..PutRequest::default() });
            self.propose(host, InternalRaftRequest { put, ..InternalRaftRequest::default() });

            self.serial += 1;
            let id = self.serial;
            let path = Bytes::from(format!("/1/k{id}"));
            let request = Request { id, method: "PUT".to_owned(), path, ..Request::default() };
            self.process(host).node.propose(
                id,
                request.encode_to_vec().into(),
                Urgency::Normal,
                (),
            );
            self.flush(host)?;
        }
        (0..3).try_for_each(|_| self.tick())
    }

    pub(super) fn leaders(&self) -> Vec<usize> {
        self.running().into_iter().filter(|host| self.node(*host).status().is_leader).collect()
    }

    fn publish(&mut self, host: usize) {
        let member_id = self.node(host).options().id.0;
        let attributes =
            Attributes { name: format!("host-{host}"), client_urls: vec!["url".into()] };
        let request =
            ClusterMemberAttrSetRequest { member_id, member_attributes: Some(attributes) };
        let cluster_member_attr_set = Some(request);
        self.propose(host, InternalRaftRequest { cluster_member_attr_set, ..Default::default() });
    }

    fn propose(&mut self, host: usize, request: InternalRaftRequest) {
        self.serial += 1;
        let id = self.serial;
        let header = Some(RequestHeader { id, ..RequestHeader::default() });
        let data = InternalRaftRequest { header, ..request }.encode_to_vec();
        self.process(host).node.propose(id, data.into(), Urgency::Normal, ());
    }

    /// Runs `host`, and delivers all resulting messages.
    pub(super) fn flush(&mut self, host: usize) -> CheckResult {
        self.run_turns(host)?;
        for _ in 0..MESSAGES_MAX {
            let Some(packet) = self.network.pop_front() else { return Ok(()) };
            let sender = packet.sender;
            let to = packet.message.to;
            let is_snapshot = packet.state.is_some();
            let is_delivered = self.deliver(packet)?;
            if is_snapshot && let Some(process) = &mut self.hosts[sender].process {
                process.node.report_snapshot(to, is_delivered);
            }
        }
        Err("the members never stop exchanging messages".to_owned().into())
    }

    /// Applies the checks of the transport in its order. Returns whether the message arrived.
    fn deliver(&mut self, packet: ForkPacket) -> Result<bool, Violation> {
        let ForkPacket { sender, history, message, state } = packet;
        let host = usize::try_from(message.to.0 - 1).expect("member IDs are small");
        let can_send = self.hosts[sender].process.as_ref().is_some_and(|it| !it.is_isolated);
        if !can_send || self.hosts[host].process.is_none() {
            return Ok(false);
        }

        let node = self.node(host);
        if node.history_claim().current.conflicts_with(history)
            && !self.has_bug(ForkBug::HistoryIsNotChecked)
        {
            self.counts.rejected += 1;
            return Ok(false);
        }
        if node.store().membership().is_removed(message.from.0) {
            return self.exit(sender, "it is reported as removed").map(|()| false);
        }
        if node.options().id != message.to {
            return Ok(false);
        }
        self.step(sender, host, message, state).map(|()| true)
    }

    fn step(
        &mut self,
        sender: usize,
        host: usize,
        message: Message,
        state: Option<Checkpoint>,
    ) -> CheckResult {
        let is_append = matches!(message.body, Body::Append { .. });
        let stepped = match (&message.body, state) {
            (Body::Snapshot(snapshot), Some(state)) => {
                let store = self.receive(host, wire::announced(snapshot), &state)?;
                self.process(host).node.step_snapshot(message, store)
            }
            _ => self.process(host).node.step(message),
        };
        match stepped {
            // Only a member without a log trusts the lists of its configured peers.
            Err(StepError::UnknownSender(id)) if self.node(host).store().applied().0 == 0 => {
                self.process(host).node.confirm_sender(id);
            }
            Err(error) if error.is_fatal() => return self.exit(host, &error.to_string()),
            Ok(()) | Err(_) => {}
        }
        self.run_turns(host)?;

        let [leader, follower] = [sender, host].map(|host| self.node(host).status());
        let follows = is_append && leader.leader == follower.leader && leader.term == follower.term;
        let differs = follows
            && leader.applied == follower.applied
            && v3_keys(&self.view(sender)) != v3_keys(&self.view(host));
        ensure(!differs, || format!("hosts {sender} and {host} serve as one cluster, but differ"))
    }

    /// Stops a process, which is harmless only if it has never served a client.
    fn exit(&mut self, host: usize, reason: &str) -> CheckResult {
        let has_served = self.view(host).history_id().name.is_some();
        self.hosts[host].process = None;
        ensure(!has_served, || format!("host {host} is stopped, because {reason}"))
    }

    fn receive(
        &self,
        host: usize,
        mut announced: AnnouncedSnapshot,
        state: &Checkpoint,
    ) -> Result<Store, Violation> {
        let disk = self.hosts[host].disk.clone();
        let dir = data_dir().store();
        if !self.has_bug(ForkBug::EtcdErasesV2) {
            announced.local_v2 = Some(self.view(host).v2().clone());
        }

        if self.snapshot_form == ForkSnapshot::Etcd37 {
            announced.v2_store.clear();
        }
        if self.snapshot_form != ForkSnapshot::Quoin {
            let mut received = ReceivedDatabase::begin(Arc::new(disk), &dir).map_err(unexpected)?;
            received.push(&database_of(state.view())?).map_err(unexpected)?;
            return Ok(received.finish(&announced).map_err(unexpected)?.store);
        }
        let mut receiver = TransferReceiver::new(&dir, WriteOptions::default().segment_bytes);
        let origin = TransferOrigin { process: 0, term: announced.term };
        for frame in state.transfer(origin, receiver.offer(), TRANSFER_BATCH_BYTES) {
            receiver.push(&disk, &frame.map_err(unexpected)?).map_err(unexpected)?;
        }
        Ok(receiver.finish(&disk, &announced, &mut || false).map_err(unexpected)?.store)
    }
}
