//! The journal on disk is sufficient to restore all the data of its node.
use super::removal::remove;
use super::*;
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::disk::{FORMAT, Record, SegmentHeader, SegmentReader, append};
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::peer::Change;
use orbweb_protocol::user::{Stamp, StampedChange};
use orbweb_slots::journal::BUFFER_BYTES_MAX;
use orbweb_slots::replay::RecoveredState;
use orbweb_users::record::RECORD_TTL_MIN_MS;

/// The journal file of each node.
pub(super) struct Disks(pub(super) BTreeMap<Incarnation, Vec<u8>>);

impl Disks {
    /// Enables the journal on all nodes, and gives each an in-memory file.
    pub(super) fn attach(mesh: &mut Mesh) -> Self {
        let nodes = mesh.machines.iter_mut().map(|(node, machine)| {
            machine.disk().enable_journal([]);
            let (cluster, name) = ("shop".to_owned(), "n1".parse().expect("a valid name"));
            let header = SegmentHeader {
                format: FORMAT,
                cluster,
                slots: SLOTS,
                node: name,
                cluster_time_ms: 0,
                first_file_of_run: 1,
            };
            let mut bytes = Vec::new();
            append(&mut bytes, &Record::Header(header)).expect("records are serializable");
            (*node, bytes)
        });
        Self(nodes.collect())
    }

    /// Writes all pending journal records. Returns the number of bytes written.
    pub(super) fn sync(&mut self, mesh: &mut Mesh) -> usize {
        let before: usize = self.0.values().map(Vec::len).sum();
        let mut awaited = Vec::new();
        for (node, machine) in &mut mesh.machines {
            let Some(bytes) = self.0.get_mut(node) else { continue };
            let mut more = true;
            while more {
                let batch = machine.disk().take_batch(Millis(mesh.now), &Default::default());
                more = batch.has_more;
                awaited.extend(batch.has_waiters.then_some((*node, batch.number)));
                let cluster_time = Record::ClusterTime { ms: mesh.now };
                for record in [cluster_time].into_iter().chain(batch.into_records()) {
                    append(bytes, &record).expect("records are serializable");
                }
            }
        }
        for (node, batch) in awaited {
            mesh.inject(node, Event::JournalSynced(batch));
        }
        self.0.values().map(Vec::len).sum::<usize>() - before
    }

    pub(super) fn read(&self, node: Incarnation) -> RecoveredState {
        read(&self.0[&node])
    }

    /// Checks that each journal matches its node's data in memory.
    pub(super) fn check(&self, mesh: &Mesh) {
        for (node, machine) in &mesh.machines {
            let recovered = self.read(*node);
            let on_disk: BTreeMap<Slot, u64> = recovered
                .slot_data()
                .filter(|(_, slot_data)| !slot_data.is_empty())
                .map(|(slot, slot_data)| (slot, slot_data.digest()))
                .collect();
            let in_memory = (0..SLOTS).map(Slot).filter_map(|slot| {
                let slot_data = machine.ownership().slot_data(slot).filter(|it| !it.is_empty())?;
                Some((slot, slot_data.digest()))
            });
            assert_eq!(on_disk, in_memory.collect(), "{node:?} after {} ms", mesh.now);
        }
    }
}

fn read(file: &[u8]) -> RecoveredState {
    let first = read_into(RecoveredState::default(), file);
    first.for_second_attempt().map_or(first, |empty| read_into(empty, file))
}

fn read_into(mut on_disk: RecoveredState, file: &[u8]) -> RecoveredState {
    let segment = SegmentReader::open(file).expect("a valid header");
    on_disk.add(Record::Header(segment.header.clone()));
    for record in segment {
        on_disk.add(record.expect("no record is corrupt"));
    }
    on_disk
}

impl Mesh {
    /// Three new nodes, the first of which is restored from disk.
    pub(super) fn restored(recovered: RecoveredState) -> Self {
        Self::restored_with(recovered, &EventFilter::default())
    }

    /// The same for nodes that send these webhook events.
    fn restored_with(recovered: RecoveredState, filter: &EventFilter) -> Self {
        let (mut mesh, nodes) = (Self::new(), [4, 5, 6].map(Incarnation));
        mesh.machines =
            nodes.map(|node| (node, StateMachine::new(node, SETTINGS, node.0 as u64))).into();
        for it in mesh.machines.values_mut() {
            it.set_webhook_filter(filter.clone());
        }
        let machine = mesh.machines.get_mut(&nodes[0]).expect("it has just started");
        for (slot, recovered) in recovered.into_slots() {
            machine.disk().restore(slot, recovered, Millis(mesh.now), mesh.now);
        }
        mesh.set_view(&nodes);
        mesh.run(500);
        mesh
    }
}

#[test]
fn undelivered_webhook_events_of_publications_and_connections_survive_a_restart() {
    let publications = Some(Arc::new([String::new()].into()));
    let filter = EventFilter { publications, connections: true, ..EventFilter::default() };
    for channel in [news(), alice()] {
        let mut mesh = Mesh::new();
        for it in mesh.machines.values_mut() {
            it.set_webhook_filter(filter.clone());
        }
        let mut disks = Disks::attach(&mut mesh);
        let [requester, ..] = mesh.roles();
        if channel == news() {
            mesh.request_on(requester, news(), publication("1"));
        } else {
            mesh.connect(requester, 1);
            mesh.run(500);
        }
        disks.sync(&mut mesh);
        let (owner, sent) = mesh.webhook_batches.first().expect("an event");
        let restarted = Mesh::restored_with(disks.read(*owner), &filter);
        let resent = restarted.webhook_batches.first().map(|(_, batch)| &batch.events[0].kind);
        assert_eq!(resent, Some(&sent.events[0].kind), "{channel}");
    }
}

#[test]
fn a_client_does_not_resume_from_a_position_that_was_never_persisted() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    let mut disks = Disks::attach(&mut mesh);
    let publish = |mesh: &mut Mesh, data| match mesh.request(owner, publication(data)) {
        Reply::Published { position: Some(position), .. } => position,
        other => panic!("not published: {other:?}"),
    };
    let persisted = publish(&mut mesh, "kept");
    disks.sync(&mut mesh);
    let lost = publish(&mut mesh, "lost");
    let mut mesh = Mesh::restored(disks.read(owner));
    let mut resumes = |client, position| {
        let (client, recover) = (ClientId(client), Recover::From(position));
        match mesh.request(Incarnation(5), RequestKind::Subscribe { client, info: None, recover }) {
            Reply::Subscribed(subscribed) => subscribed.recovered,
            other => panic!("not subscribed: {other:?}"),
        }
    };
    assert_eq!((resumes(1, persisted), resumes(2, lost)), (true, false));
}

#[test]
fn the_journal_matches_the_data_in_memory() {
    let mut mesh = Mesh::new();
    mesh.publish(Incarnation(1), "before there was a disk");
    let mut disks = Disks::attach(&mut mesh);
    for data in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"] {
        mesh.publish(Incarnation(2), data);
        mesh.set_attribute(Incarnation(3), "theme", data);
        disks.sync(&mut mesh);
        disks.check(&mesh);
    }
    let idempotent = Message { data: "once".into(), ..Message::default() };
    let idempotent = RequestKind::Operation(OperationBody::Publish {
        message: Arc::new(idempotent),
        key: Some("key".into()),
    });
    mesh.request(Incarnation(1), idempotent);
    assert!(matches!(remove(&mut mesh, Incarnation(1)), Reply::Changed { .. }));
    mesh.publish(Incarnation(2), "after the removal");
    disks.sync(&mut mesh);
    disks.check(&mesh);
    let [owner, ..] = mesh.roles();
    mesh.kill(owner);
    mesh.publish(*mesh.machines.first_key_value().expect("a node").0, "to another owner");
    mesh.run(2_000);
    disks.sync(&mut mesh);
    disks.check(&mesh);
    assert_eq!(disks.sync(&mut mesh), 2 * 23, "only the uptime records are new");
}

#[test]
fn a_restarted_node_recovers_its_data_and_claims_higher_epochs() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::attach(&mut mesh);
    mesh.publish(Incarnation(1), "kept");
    mesh.set_attribute(Incarnation(1), "theme", "dark");
    disks.sync(&mut mesh);
    let [owner, ..] = mesh.roles();
    let (slot, before) =
        (alice().slot(SLOTS), mesh.machines[&owner].ownership().promised(alice().slot(SLOTS)));
    let mut recovered = disks.read(owner);
    assert_eq!(recovered.cluster_time_ms, mesh.now);
    recovered.add_downtime(59_000, 2);
    let mut mesh = Mesh::restored(recovered);
    let nodes = [4, 5, 6].map(Incarnation);
    assert_eq!(mesh.history_len(nodes[1]), Ok(1), "one second of its TTL is left");
    assert_eq!(mesh.attributes(nodes[2]), [("theme".to_owned(), "dark".to_owned())]);
    assert!(
        mesh.machines.values().all(|machine| machine.ownership().promised(slot).term > before.term)
    );
    mesh.run(2_000);
    assert_eq!(mesh.history_len(nodes[1]), Ok(0), "its TTL keeps running");
}

#[test]
fn positions_in_an_idle_channel_survive_a_full_cluster_restart() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::attach(&mut mesh);
    mesh.publish(Incarnation(1), "long ago");
    disks.sync(&mut mesh);
    let [owner, ..] = mesh.roles();
    let mut recovered = disks.read(owner);
    recovered.add_downtime(10 * OPTIONS.history_ttl_ms, 2);
    let mut mesh = Mesh::restored(recovered);
    mesh.run(5_000);
    let reply = mesh.request(Incarnation(5), publication("new"));
    let Reply::Published { position: Some(position), .. } = reply else { panic!("{reply:?}") };
    assert_eq!(position.offset, 2, "the stream continues");
}

#[test]
fn a_large_snapshot_is_written_to_disk_in_chunks() {
    let mut mesh = Mesh::new();
    for _ in 0..OPTIONS.history_size {
        let data = vec![b'x'; 3 << 20].into();
        let message = Arc::new(Message { data, ..Message::default() });
        mesh.request(
            Incarnation(1),
            RequestKind::Operation(OperationBody::Publish { message, key: None }),
        );
    }
    let [owner, follower, _] = mesh.roles();
    let mut disks = Disks::attach(&mut mesh);
    disks.sync(&mut mesh);
    mesh.kill(follower);
    // Another node receives a snapshot.
    mesh.run(3_000);
    disks.sync(&mut mesh);
    disks.check(&mesh);
    for (node, file) in &disks.0 {
        let sizes = SegmentReader::open(file).expect("a valid header").map(|record| match record {
            Ok(Record::MergedSnapshot { snapshot, .. }) => {
                let entries = snapshot.streams.iter().flat_map(|stream| &stream.entries);
                entries.map(|entry| entry.publication.message.data.len()).sum()
            }
            _ => 0,
        });
        assert!(sizes.max() < Some(5 << 20), "{node:?}, owner {owner:?}");
    }
}

#[test]
fn user_records_on_disk_are_not_dropped_because_of_their_age() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::attach(&mut mesh);
    mesh.set_attribute(Incarnation(1), "theme", "dark");
    disks.sync(&mut mesh);
    disks.check(&mesh);
    let mut recovered = disks.read(mesh.roles()[0]);
    recovered.add_downtime(600_000, 2);
    let record = recovered.slot_data().find_map(|(_, slot_data)| slot_data.user(&alice()));
    assert_eq!(record.map(|it| it.changes().count()), Some(1));
}

/// A disk as release 0.3 wrote it: an attribute and a revocation of Alice, without change ranges.
fn disk_without_ranges(revoked: &TokenRevocation) -> RecoveredState {
    let epoch = Epoch { term: 1, owner: Incarnation(1) };
    let theme = UserChange::Set { key: "theme".into(), value: "dark".into() };
    let change = |(index, change)| {
        let stamped = StampedChange { stamp: Stamp { epoch, index }, change };
        let (user, ttl_ms) = (alice(), RECORD_TTL_MIN_MS);
        Arc::new(Change::User { user, ttl_ms, operation: None, stamped, range: None })
    };
    let changes = [(1, theme), (2, revoked.clone().into_change(3_600_000))].map(change).into();
    let mut file = Disks::attach(&mut Mesh::new()).0[&epoch.owner].clone();
    let slot = alice().slot(SLOTS);
    let record = Record::Changes { slot, epoch, after: 0, changes, committed: 2 };
    append(&mut file, &record).expect("records are serializable");
    read(&file)
}

#[test]
fn records_without_ranges_are_not_restored_after_a_long_downtime() {
    let revoked = TokenRevocation::Token("id-1".into());
    let theme = [("theme".to_owned(), "dark".to_owned())];
    // With a replication factor of 1, no other node can have deleted it.
    for (minutes, copies, expected) in [(1, 2, &theme[..]), (10, 2, &[]), (10, 1, &theme[..])] {
        let mut recovered = disk_without_ranges(&revoked);
        recovered.add_downtime(minutes * 60_000, copies);
        let mesh = &mut Mesh::restored(recovered);
        assert_eq!(mesh.attributes(Incarnation(5)), expected, "{minutes} min, {copies} copies");
        assert_eq!(mesh.connect_and_get_revoked(Incarnation(6), 1), std::slice::from_ref(&revoked));
    }
}

#[test]
fn a_slow_disk_costs_no_memory_and_catches_up() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::attach(&mut mesh);
    disks.sync(&mut mesh);
    let (size, count) = (1 << 20, BUFFER_BYTES_MAX / (1 << 20) + 1);
    for _ in 0..count {
        let message = Message { data: vec![b'x'; size].into(), ..Message::default() };
        let publish = RequestKind::Operation(OperationBody::Publish {
            message: Arc::new(message),
            key: None,
        });
        mesh.start_request(Incarnation(1), alice(), publish);
        mesh.run(20);
    }
    let written = disks.sync(&mut mesh);
    let retained_bytes = 2 * (OPTIONS.history_size as usize + 1) * size;
    assert!(
        written < retained_bytes,
        "{written} bytes: expected only the data that two nodes still store"
    );
    disks.check(&mesh);
}

/// A journal file written by the first version that had `data_dir`.
const GOLDEN: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/golden/data-1/0000000001.orbweb");

/// A publication with the idempotency key "once".
fn idempotent() -> RequestKind {
    let message = Message { data: "once".into(), ..Message::default() };
    RequestKind::Operation(OperationBody::Publish {
        message: Arc::new(message),
        key: Some("once".into()),
    })
}

/// Creates [`GOLDEN`], which is never regenerated. `ORBWEB_WRITE_GOLDEN=1` runs this if the file doesn't exist.
fn write_golden() {
    let mut mesh = Mesh::new();
    mesh.publish(Incarnation(1), "whole");
    mesh.set_attribute(Incarnation(1), "theme", "dark");
    let mut disks = Disks::attach(&mut mesh);
    disks.sync(&mut mesh);
    mesh.publish(Incarnation(2), "removed");
    remove(&mut mesh, Incarnation(2));
    mesh.publish(Incarnation(2), "a");
    mesh.request(Incarnation(1), idempotent());
    mesh.set_attribute(Incarnation(3), "size", "large");
    disks.sync(&mut mesh);
    let [owner, follower, _] = mesh.roles();
    mesh.kill(owner);
    mesh.publish(follower, "of the next owner");
    disks.sync(&mut mesh);
    let file = disks.0.get_mut(&follower).expect("it has a disk");
    append(file, &Record::CleanShutdown).expect("records are serializable");
    std::fs::write(GOLDEN, file).expect("the directory exists");
}

#[test]
fn every_version_reads_the_first_file_format() {
    if std::env::var_os("ORBWEB_WRITE_GOLDEN").is_some() && !std::path::Path::new(GOLDEN).exists() {
        write_golden();
    }
    let recovered = read(&std::fs::read(GOLDEN).expect("the file is in the repository"));
    assert!(recovered.stopped_cleanly && recovered.cluster_time_ms > 500, "{recovered:?}");
    let mut mesh = Mesh::restored(recovered);
    let node = Incarnation(5);
    let attributes = [("size", "large"), ("theme", "dark")];
    assert_eq!(
        mesh.attributes(node),
        attributes.map(|(key, value)| (key.to_owned(), value.to_owned()))
    );
    assert_eq!(mesh.history_len(node), Ok(3), "`a`, `once`, and the next owner's publication");
    mesh.request(node, idempotent());
    assert_eq!(mesh.history_len(node), Ok(3), "its key is known");
}
