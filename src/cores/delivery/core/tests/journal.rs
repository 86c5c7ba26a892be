//! The records on a disk are enough to have again all that its node held.
use super::removal::remove;
use super::*;
use crate::disk::{FORMAT, Head, Record, Segment, append};
use crate::ownership::journal::NOTES_BYTES_MAX;
use crate::ownership::replay::OnDisk;
use crate::protocol::backend::Wanted;
use crate::protocol::ids::Slot;

/// The file of each node.
struct Disks(BTreeMap<Incarnation, Vec<u8>>);

impl Disks {
    fn of(mesh: &mut Mesh) -> Self {
        let nodes = mesh.cores.iter_mut().map(|(node, core)| {
            core.disk().begin_journal([]);
            let (cluster, name) = ("shop".to_owned(), "n1".parse().expect("a name"));
            let head =
                Head { format: FORMAT, cluster, slots: SLOTS, node: name, lived_ms: 0, run: 1 };
            let mut bytes = Vec::new();
            append(&mut bytes, &Record::Head(head)).expect("our own types can be written");
            (*node, bytes)
        });
        Self(nodes.collect())
    }

    /// Writes all that is new. Returns how many bytes.
    fn sync(&mut self, mesh: &mut Mesh) -> usize {
        let before: usize = self.0.values().map(Vec::len).sum();
        for (node, core) in &mut mesh.cores {
            let Some(bytes) = self.0.get_mut(node) else { continue };
            let mut more = true;
            while more {
                let batch = core.disk().take_journal(Millis(mesh.now), &[]);
                more = batch.more;
                let lived = Record::Lived { ms: mesh.now };
                for record in [lived].into_iter().chain(batch.into_records()) {
                    append(bytes, &record).expect("our own types can be written");
                }
            }
        }
        self.0.values().map(Vec::len).sum::<usize>() - before
    }

    fn read(&self, node: Incarnation) -> OnDisk {
        read(&self.0[&node])
    }

    /// Checks that each disk has what its node holds.
    fn check(&self, mesh: &Mesh) {
        for (node, core) in &mesh.cores {
            let kept = self.read(*node);
            let on_disk: BTreeMap<Slot, u64> = kept
                .holdings()
                .filter(|(_, holding)| !holding.is_empty())
                .map(|(slot, holding)| (slot, holding.digest()))
                .collect();
            let held = (0..SLOTS).map(Slot).filter_map(|slot| {
                let holding = core.ownership().holding(slot).filter(|it| !it.is_empty())?;
                Some((slot, holding.digest()))
            });
            assert_eq!(on_disk, held.collect(), "{node:?} after {} ms", mesh.now);
        }
    }
}

fn read(file: &[u8]) -> OnDisk {
    let (mut kept, segment) = (OnDisk::default(), Segment::open(file).expect("it has a head"));
    kept.add(Record::Head(segment.head.clone()));
    segment.for_each(|record| kept.add(record.expect("nothing is damaged")));
    kept
}

impl Mesh {
    /// Three new nodes, of which the first has what a disk kept.
    fn restored(kept: OnDisk) -> Self {
        Self::restored_with(kept, &Wanted::default())
    }

    /// The same for nodes that send these webhook events.
    fn restored_with(kept: OnDisk, wanted: &Wanted) -> Self {
        let (mut mesh, nodes) = (Self::new(), [4, 5, 6].map(Incarnation));
        mesh.cores = nodes.map(|node| (node, Core::new(node, SETTINGS, node.0 as u64))).into();
        mesh.cores.values_mut().for_each(|core| core.want_events(wanted.clone()));
        let core = mesh.cores.get_mut(&nodes[0]).expect("it has just started");
        for (slot, kept) in kept.into_slots() {
            core.disk().restore(slot, kept, Millis(mesh.now));
        }
        mesh.see(&nodes);
        mesh.run(500);
        mesh
    }
}

#[test]
fn a_client_that_has_seen_what_no_disk_kept_does_not_resume() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    let mut disks = Disks::of(&mut mesh);
    let publish = |mesh: &mut Mesh, data| match mesh.ask(owner, publication(data)) {
        Reply::Published { position: Some(position), .. } => position,
        other => panic!("not published: {other:?}"),
    };
    let kept = publish(&mut mesh, "kept");
    disks.sync(&mut mesh);
    let lost = publish(&mut mesh, "lost");
    let mut mesh = Mesh::restored(disks.read(owner));
    let mut resumes = |client, position| {
        let (client, recover) = (ClientId(client), Recover::From(position));
        match mesh.ask(Incarnation(5), Ask::Subscribe { client, info: None, recover }) {
            Reply::Subscribed(subscribed) => subscribed.recovered,
            other => panic!("not subscribed: {other:?}"),
        }
    };
    assert_eq!((resumes(1, kept), resumes(2, lost)), (true, false));
}

#[test]
fn undelivered_webhook_events_of_publications_and_connections_survive_a_restart() {
    let publications = Some(Arc::new([String::new()].into()));
    let wanted = Wanted { publications, connections: true, ..Wanted::default() };
    for channel in [news(), alice()] {
        let mut mesh = Mesh::new();
        mesh.cores.values_mut().for_each(|core| core.want_events(wanted.clone()));
        let mut disks = Disks::of(&mut mesh);
        let [gateway, ..] = mesh.roles();
        if channel == news() {
            mesh.ask_of(gateway, news(), publication("1"));
        } else {
            mesh.attach(gateway, 1);
            mesh.run(500);
        }
        disks.sync(&mut mesh);
        let (owner, sent) = mesh.batches.first().expect("an event");
        let restarted = Mesh::restored_with(disks.read(*owner), &wanted);
        let resent = restarted.batches.first().map(|(_, batch)| &batch.events[0].kind);
        assert_eq!(resent, Some(&sent.events[0].kind), "{channel}");
    }
}

#[test]
fn a_disk_has_what_its_node_holds() {
    let mut mesh = Mesh::new();
    mesh.publish(Incarnation(1), "before there was a disk");
    let mut disks = Disks::of(&mut mesh);
    for data in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"] {
        mesh.publish(Incarnation(2), data);
        mesh.set(Incarnation(3), "theme", data);
        disks.sync(&mut mesh);
        disks.check(&mesh);
    }
    let keyed = Message { data: "once".into(), ..Message::default() };
    let keyed = Ask::Operation(Body::Publish { message: Arc::new(keyed), key: Some("key".into()) });
    mesh.ask(Incarnation(1), keyed);
    assert!(matches!(remove(&mut mesh, Incarnation(1)), Reply::Changed { .. }));
    mesh.publish(Incarnation(2), "after the removal");
    disks.sync(&mut mesh);
    disks.check(&mesh);
    let [owner, ..] = mesh.roles();
    mesh.kill(owner);
    mesh.publish(*mesh.cores.first_key_value().expect("a node").0, "to another owner");
    mesh.run(2_000);
    disks.sync(&mut mesh);
    disks.check(&mesh);
    assert_eq!(disks.sync(&mut mesh), 2 * 23, "nothing is new but the time");
}

#[test]
fn a_node_that_restarts_has_its_data_and_takes_higher_epochs() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::of(&mut mesh);
    mesh.publish(Incarnation(1), "kept");
    mesh.set(Incarnation(1), "theme", "dark");
    disks.sync(&mut mesh);
    let [owner, ..] = mesh.roles();
    let (slot, before) =
        (alice().slot(SLOTS), mesh.cores[&owner].ownership().promised(alice().slot(SLOTS)));
    let mut kept = disks.read(owner);
    assert_eq!(kept.lived_ms, mesh.now);
    kept.age(59_000, 2);
    let mut mesh = Mesh::restored(kept);
    let nodes = [4, 5, 6].map(Incarnation);
    assert_eq!(mesh.history(nodes[1]), Ok(1), "it has a second left");
    assert_eq!(mesh.get(nodes[2]), [("theme".to_owned(), "dark".to_owned())]);
    assert!(mesh.cores.values().all(|core| core.ownership().promised(slot).term > before.term));
    mesh.run(2_000);
    assert_eq!(mesh.history(nodes[1]), Ok(0), "its time to live goes on");
}

#[test]
fn positions_in_a_quiet_channel_outlive_a_stop_of_all_nodes() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::of(&mut mesh);
    mesh.publish(Incarnation(1), "long ago");
    disks.sync(&mut mesh);
    let [owner, ..] = mesh.roles();
    let mut kept = disks.read(owner);
    kept.age(10 * OPTIONS.history_ttl_ms, 2);
    let mut mesh = Mesh::restored(kept);
    mesh.run(5_000);
    let reply = mesh.ask(Incarnation(5), publication("new"));
    let Reply::Published { position: Some(position), .. } = reply else { panic!("{reply:?}") };
    assert_eq!(position.offset, 2, "the stream goes on");
}

#[test]
fn a_long_copy_reaches_the_disk_in_parts() {
    let mut mesh = Mesh::new();
    for _ in 0..OPTIONS.history_size {
        let data = vec![b'x'; 3 << 20].into();
        let message = Arc::new(Message { data, ..Message::default() });
        mesh.ask(Incarnation(1), Ask::Operation(Body::Publish { message, key: None }));
    }
    let [owner, follower, _] = mesh.roles();
    let mut disks = Disks::of(&mut mesh);
    disks.sync(&mut mesh);
    mesh.kill(follower);
    // Another node gets a copy now.
    mesh.run(3_000);
    disks.sync(&mut mesh);
    disks.check(&mesh);
    for (node, file) in &disks.0 {
        let longest = Segment::open(file).expect("it has a head").map(|record| match record {
            Ok(Record::Merged { copy, .. }) => {
                let entries = copy.streams.iter().flat_map(|stream| &stream.entries);
                entries.map(|entry| entry.publication.message.data.len()).sum()
            }
            _ => 0,
        });
        assert!(longest.max() < Some(5 << 20), "{node:?}, owner {owner:?}");
    }
}

#[test]
fn records_on_a_disk_are_not_dropped_for_their_age() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::of(&mut mesh);
    mesh.set(Incarnation(1), "theme", "dark");
    disks.sync(&mut mesh);
    disks.check(&mesh);
    let mut kept = disks.read(mesh.roles()[0]);
    kept.age(600_000, 2);
    let record = kept.holdings().find_map(|(_, holding)| holding.user(&alice()));
    assert_eq!(record.map(|it| it.changes().count()), Some(1));
}

#[test]
fn records_without_ranges_do_not_come_back_after_a_long_absence() {
    let mut mesh = Mesh::new();
    mesh.has_older_nodes = true;
    mesh.see(&[1, 2, 3].map(Incarnation));
    let mut disks = Disks::of(&mut mesh);
    mesh.set(Incarnation(1), "theme", "dark");
    let revoked = Revoked::Token("id-1".into());
    mesh.ask(Incarnation(1), Ask::Operation(Body::User(revoked.clone().into_change(3_600_000))));
    disks.sync(&mut mesh);
    let [owner, ..] = mesh.roles();
    let theme = [("theme".to_owned(), "dark".to_owned())];
    // With one copy, nobody else can have deleted it.
    for (minutes, copies, left) in [(1, 2, &theme[..]), (10, 2, &[]), (10, 1, &theme[..])] {
        let mut kept = disks.read(owner);
        kept.age(minutes * 60_000, copies);
        let mesh = &mut Mesh::restored(kept);
        assert_eq!(mesh.get(Incarnation(5)), left, "{minutes} min, {copies} copies");
        assert_eq!(mesh.attach_and_hear(Incarnation(6), 1), std::slice::from_ref(&revoked));
    }
}

#[test]
fn a_slow_disk_costs_no_memory_and_catches_up() {
    let mut mesh = Mesh::new();
    let mut disks = Disks::of(&mut mesh);
    disks.sync(&mut mesh);
    let (size, count) = (1 << 20, NOTES_BYTES_MAX / (1 << 20) + 1);
    for _ in 0..count {
        let message = Message { data: vec![b'x'; size].into(), ..Message::default() };
        let publish = Ask::Operation(Body::Publish { message: Arc::new(message), key: None });
        mesh.begin(Incarnation(1), alice(), publish);
        mesh.run(20);
    }
    let written = disks.sync(&mut mesh);
    let kept = 2 * (OPTIONS.history_size as usize + 1) * size;
    assert!(written < kept, "{written} bytes: only what is still held by two nodes");
    disks.check(&mesh);
}

/// The folder of a node of the first version with `data_dir`.
const GOLDEN: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden/data-1/0000000001.orbweb");

/// A publication with the key "once".
fn keyed() -> Ask {
    let message = Message { data: "once".into(), ..Message::default() };
    Ask::Operation(Body::Publish { message: Arc::new(message), key: Some("once".into()) })
}

/// Makes [`GOLDEN`], which is never made again: `ORBWEB_WRITE_GOLDEN=1` does it if there is none.
fn write_golden() {
    let mut mesh = Mesh::new();
    mesh.publish(Incarnation(1), "whole");
    mesh.set(Incarnation(1), "theme", "dark");
    let mut disks = Disks::of(&mut mesh);
    disks.sync(&mut mesh);
    mesh.publish(Incarnation(2), "removed");
    remove(&mut mesh, Incarnation(2));
    mesh.publish(Incarnation(2), "a");
    mesh.ask(Incarnation(1), keyed());
    mesh.set(Incarnation(3), "size", "large");
    disks.sync(&mut mesh);
    let [owner, follower, _] = mesh.roles();
    mesh.kill(owner);
    mesh.publish(follower, "of the next owner");
    disks.sync(&mut mesh);
    let file = disks.0.get_mut(&follower).expect("it has a disk");
    append(file, &Record::End).expect("our own types can be written");
    std::fs::write(GOLDEN, file).expect("the folder is there");
}

#[test]
fn every_version_reads_the_files_of_the_first() {
    if std::env::var_os("ORBWEB_WRITE_GOLDEN").is_some() && !std::path::Path::new(GOLDEN).exists() {
        write_golden();
    }
    let kept = read(&std::fs::read(GOLDEN).expect("the file belongs to the repository"));
    assert!(kept.stopped_cleanly && kept.lived_ms > 500, "{kept:?}");
    let mut mesh = Mesh::restored(kept);
    let node = Incarnation(5);
    let attributes = [("size", "large"), ("theme", "dark")];
    assert_eq!(mesh.get(node), attributes.map(|(key, value)| (key.to_owned(), value.to_owned())));
    assert_eq!(mesh.history(node), Ok(3), "a, once, and that of the next owner");
    mesh.ask(node, keyed());
    assert_eq!(mesh.history(node), Ok(3), "its key is known");
}
