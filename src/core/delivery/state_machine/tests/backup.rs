//! Backups: exports in pages, and restores that can be repeated.
use super::locks::{key, lock};
use super::replicas::{five_nodes_without_values, heal, run_without};
use super::*;
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::backup::{
    Cursor, Entry, ExportPage, ExportQuery, PAGE_BYTES, Restore, fingerprint,
};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{KeySpace, Ttl, ValueEdit, ValueRequest, ValueStep};

const SKIPPED: Reply = Reply::Failed(Restore::SKIPPED);
const TTL_MS: u64 = 30_000;

fn export(slot: Slot, from: Cursor, only_if_small: bool) -> RequestKind {
    RequestKind::Read(Query::Export(Box::new(ExportQuery { slot, from, only_if_small })))
}

fn message(data: &'static str) -> Message {
    Message { data: data.into(), ..Message::default() }
}

/// Restores the publication of a stream at this offset.
fn restore_publication(stream: &[&'static str], offset: usize) -> RequestKind {
    let previous = offset.checked_sub(2).map_or(0, |index| fingerprint(&message(stream[index])));
    let (message, offset) = (Arc::new(message(stream[offset - 1])), offset as u64);
    let restore = Restore::Publication { message, ttl_ms: TTL_MS, offset, previous };
    RequestKind::Operation(OperationBody::Restore(Box::new(restore)))
}

fn restore_attribute(key: &str, value: &'static str) -> RequestKind {
    let restore = Restore::User(UserChange::Set { key: key.into(), value: value.into() });
    RequestKind::Operation(OperationBody::Restore(Box::new(restore)))
}

/// Sets a value in alice's slot.
fn set(name: &str, bytes: usize) -> RequestKind {
    let key = ValueKey::new(KeySpace::Database(1), format!("{{alice}}{name}").as_bytes());
    let edit = ValueEdit::Set(vec![b'v'; bytes].into(), Ttl::Infinite);
    let step = ValueStep::new(key.expect("a short name"), edit);
    RequestKind::Operation(OperationBody::Values(ValueRequest::Run(step.into()).into()))
}

impl Mesh {
    /// A page of alice's slot.
    fn page(&mut self, node: Incarnation, from: Cursor, only_if_small: bool) -> ExportPage {
        match into_response(self.request(node, export(alice().slot(SLOTS), from, only_if_small))) {
            Ok(Response::Export(page)) => *page,
            other => panic!("no page: {other:?}"),
        }
    }

    /// The publications in alice's slot, with their TTLs.
    fn exported_publications(&mut self, node: Incarnation) -> (Vec<Bytes>, Vec<u64>) {
        let entries = self.page(node, Cursor::Start, false).entries.into_iter();
        let publications = entries.filter_map(|entry| match entry {
            Entry::Publication { message, ttl_ms, .. } => Some((message.data.clone(), ttl_ms)),
            _ => None,
        });
        publications.unzip()
    }

    /// Sends all publications of a stream at once, and returns for each whether it was added.
    fn restore_stream(&mut self, node: Incarnation, stream: &[&'static str]) -> Vec<bool> {
        let start = |offset| self.start_request(node, alice(), restore_publication(stream, offset));
        let numbers: Vec<u64> = (1..=stream.len()).map(start).collect();
        let is_added = |number| match self.replies.remove(&number) {
            Some(Reply::Published { copies: 2, .. }) => true,
            reply if reply == Some(SKIPPED) => false,
            other => panic!("neither added nor skipped: {other:?}"),
        };
        numbers.into_iter().map(is_added).collect()
    }
}

#[test]
fn a_large_slot_is_exported_in_bounded_pages_even_if_its_owner_dies() {
    const ENTRY_BYTES: usize = PAGE_BYTES / 4;
    let mut mesh = Mesh::new();
    let [owner, _, third] = mesh.roles();
    for n in 0..6 {
        mesh.request(third, set(&n.to_string(), ENTRY_BYTES));
        let message = Arc::new(Message { data: vec![b'1' + n; ENTRY_BYTES].into(), ..message("") });
        mesh.request(third, RequestKind::Operation(OperationBody::Publish { message, key: None }));
    }
    mesh.set_attribute(third, "theme", "1");
    let refused = mesh.page(third, Cursor::Start, true);
    assert_eq!((refused.entries.len(), refused.next), (0, Some(Cursor::Start)));

    let mut pages = vec![mesh.page(third, Cursor::Start, false)];
    mesh.kill(owner);
    mesh.run(6_000);
    while let Some(from) = pages.last().and_then(|page| page.next.clone()) {
        pages.push(mesh.page(third, from, false));
        // The export of a stream ends where the stream ended when the export reached it.
        mesh.publish(third, "0");
    }
    let size = |page: &ExportPage| page.entries.iter().map(Entry::size_bytes).sum::<usize>();
    assert!(pages.len() >= 3 && pages.iter().all(|it| size(it) < PAGE_BYTES + ENTRY_BYTES));
    let describe = |entry: &Entry| match entry {
        Entry::Value { key, .. } => format!("value {}", char::from(key.name()[7])),
        Entry::Publication { message, .. } => {
            format!("publication {}", char::from(message.data[0]))
        }
        Entry::Attribute { key, .. } => key.to_string(),
        other => panic!("unexpected: {other:?}"),
    };
    let mut found: Vec<String> = pages.iter().flat_map(|it| &it.entries).map(describe).collect();
    found[..6].sort();
    let values = (0..6).map(|n| format!("value {n}")).chain(["theme".to_owned()]);
    assert_eq!(
        found,
        values.chain((1..=6).map(|n| format!("publication {n}"))).collect::<Vec<_>>()
    );
}

#[test]
fn a_backup_gets_the_values_of_one_moment_or_learns_that_they_have_changed() {
    let mut mesh = Mesh::new();
    let [.., node] = mesh.roles();
    for name in ["a", "b"] {
        mesh.request(node, set(name, PAGE_BYTES));
    }
    let from = mesh.page(node, Cursor::Start, false).next.expect("a second page");
    let before = mesh.page(node, from.clone(), false);
    for name in ["a", "b", "c"] {
        mesh.request(node, set(name, 1));
    }
    assert!(!before.values_changed && mesh.page(node, from.clone(), false) == before);
    mesh.idle(70_000);
    assert!(mesh.page(node, from, false).values_changed);
}

#[test]
fn an_export_has_the_remaining_ttl_of_a_revocation_and_nothing_that_was_deleted() {
    let mut mesh = Mesh::new();
    let [.., node] = mesh.roles();
    let user = |change| RequestKind::Operation(OperationBody::User(change));
    mesh.connect(node, 1);
    mesh.publish(node, "1");
    mesh.request(node, RequestKind::Operation(OperationBody::RemoveHistory));
    mesh.set_attribute(node, "theme", "1");
    mesh.request(node, user(UserChange::Delete { key: "theme".into() }));
    mesh.request(node, user(TokenRevocation::IssuedBefore(5).into_change(10_000)));
    mesh.run(4_000);
    let entries = mesh.page(node, Cursor::Start, true).entries;
    assert!(matches!(entries[..], [Entry::Revocation { ttl_ms: 5_800..6_000, .. }]), "{entries:?}");
}

#[test]
fn a_slot_is_not_exported_while_all_its_replicas_are_missing() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_without_values();
    let read = || export(key().slot(SLOTS), Cursor::Start, false);
    mesh.request(owner, lock("a"));
    run_without(&mut mesh, &[owner, follower], 20_000);
    assert_eq!(mesh.request(third, read()), Reply::Failed(ErrorCode::NoReplica));
    heal(&mut mesh);
    let page = into_response(mesh.request(third, read()));
    assert!(matches!(&page, Ok(Response::Export(page)) if page.entries.len() == 1), "{page:?}");
}

#[test]
fn a_repeated_restore_adds_each_publication_once() {
    let mut mesh = Mesh::new();
    let ([owner, _, third], stream) = (mesh.roles(), ["1", "1", "1", "2", "3"]);
    assert_eq!(mesh.restore_stream(third, &stream[..3]), [true; 3]);
    mesh.kill(owner);
    assert_eq!(mesh.request(third, restore_publication(&stream, 5)), SKIPPED, "a gap");
    assert_eq!(mesh.restore_stream(third, &stream), [false, false, false, true, true]);
    assert_eq!(mesh.restore_stream(third, &stream), [false; 5]);
    let (publications, ttls) = mesh.exported_publications(third);
    assert_eq!(publications, stream);
    assert!(ttls.iter().all(|ttl_ms| (TTL_MS - 1_000..=TTL_MS).contains(ttl_ms)), "{ttls:?}");
}

#[test]
fn a_restore_keeps_newer_data() {
    let mut mesh = Mesh::new();
    let [.., node] = mesh.roles();
    mesh.publish(node, "9");
    mesh.set_attribute(node, "theme", "9");
    assert_eq!(mesh.restore_stream(node, &["1", "2", "3"]), [false; 3]);
    assert_eq!(mesh.request(node, restore_attribute("theme", "1")), SKIPPED);
    assert_eq!(mesh.request(node, restore_attribute("zone", "1")), Reply::Changed { copies: 2 });
    assert_eq!(mesh.exported_publications(node).0, ["9"]);
    let attributes = [single_attribute("theme", "9"), single_attribute("zone", "1")].concat();
    assert_eq!(mesh.attributes(node), attributes);
}

#[test]
fn an_uncommitted_entry_is_not_skipped() {
    let mut mesh = Mesh::new();
    let [.., node] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    for restore in [restore_publication(&["1"], 1), restore_attribute("theme", "1")] {
        let first = mesh.start_request(node, alice(), restore.clone());
        assert_eq!(mesh.request(node, restore), Reply::Failed(ErrorCode::TooManyRequests));
        assert!(!mesh.replies.contains_key(&first), "only the owner has it");
    }
}

#[test]
fn a_restored_publication_triggers_no_webhook_event() {
    let mut mesh = Mesh::new();
    let [.., node] = mesh.roles();
    let publications = Some(Arc::new(BTreeSet::from([String::new()])));
    let filter = EventFilter { publications, ..EventFilter::default() };
    for machine in mesh.machines.values_mut() {
        machine.set_webhook_filter(filter.clone());
    }
    let reply = mesh.request_on(node, news(), restore_publication(&["1"], 1));
    assert!(matches!(reply, Reply::Published { .. }) && mesh.webhook_batches.is_empty());
    mesh.request_on(node, news(), publication("2"));
    assert_eq!(mesh.webhook_batches.len(), 1);
}
