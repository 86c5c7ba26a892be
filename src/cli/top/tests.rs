//! Tests of the terminal view of `orbweb top`.
use super::*;
use orbweb_api::cluster_query::{BusyChannel, SlowClient};
use orbweb_api::{NodeState, ServingState};
use orbweb_protocol::ids::{Incarnation, NodeId};

fn node(name: &str, connections: u64, memory: u64) -> NodeReport {
    let id = NodeId { name: name.parse().expect("a name"), incarnation: Incarnation(1) };
    NodeReport {
        connections,
        memory_bytes: Some(memory),
        ..NodeReport::unresponsive(id, String::new(), None)
    }
}

fn sample_overview() -> Overview {
    let busy = |n: u64| BusyChannel { channel: format!("chat:{n}"), per_minute: 100 - n };
    let slow = SlowClient {
        client: "c".to_owned(),
        user: "eve\x1b[2J".to_owned(),
        node: "n1".parse().expect("a name"),
        unread_bytes: 20 << 10,
        stuck: false,
    };
    let top = Top {
        busiest: (0..20).map(busy).collect(),
        slow_clients: vec![slow],
        missing: vec!["n9".to_owned()],
        ..Top::default()
    };
    Overview { nodes: vec![node("n2", 5, 1 << 30), node("n1", 7, 2048)], top, events: vec![] }
}

#[test]
fn nodes_are_sorted_by_the_column_that_was_chosen() {
    let names = |column: Column| {
        let mut nodes = sample_overview().nodes;
        column.sort(&mut nodes);
        nodes.iter().map(|node| node.name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(names(Column::Name), ["n1", "n2"]);
    assert_eq!(names(Column::Memory), ["n2", "n1"]);
    assert_eq!(names(Column::Slots), ["n1", "n2"], "ties are sorted by name");
    let mut columns = std::iter::successors(Some(Column::Name), |column| Some(column.next()));
    assert_eq!(columns.nth(5), Some(Column::Name));
}

#[test]
fn everything_fits_into_wide_and_narrow_terminals() {
    for (rows, columns) in [(40, 120), (50, 60)] {
        let lines = screen::render(&sample_overview(), Size { rows, columns });
        let text = lines.join("\n");
        assert!(lines.iter().all(|line| line.chars().count() <= columns.max(90)), "{text}");
        assert!(lines.len() < rows, "{} lines: {text}", lines.len());
        for expected in ["n1", "1024 MiB", "chat:0", "BUSIEST", "20 KiB", "without n9"] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}

#[test]
fn a_small_terminal_shows_the_summary_and_the_latest_events() {
    let event = |n: u64| ClusterEvent {
        time_ms: n,
        node: "n1".parse().expect("a name"),
        alarming: false,
        about: n.to_string(),
        text: format!("event {n} of a cluster"),
    };
    let mut overview = Overview { events: (0..50).map(event).collect(), ..sample_overview() };
    for node in &mut overview.nodes {
        (node.state, node.serving) = (NodeState::Up, ServingState::Full);
    }
    let render_small =
        |overview: &Overview| screen::render(overview, Size { rows: 23, columns: 80 });
    let lines = render_small(&overview);
    assert_eq!(lines[0], "healthy: all nodes are serving, and all data is fully replicated");
    let text = lines.join("\n");
    assert!(
        text.contains("event 2 of") && text.contains("chat:2") && text.contains("eve"),
        "{text}"
    );
    assert!(lines.len() <= 23 && lines.iter().all(|line| line.chars().count() <= 80), "{text}");
    (overview.nodes[0].serving, overview.nodes[1].slots_astray) = (ServingState::No, 3);
    let lines = render_small(&overview);
    assert_eq!(lines[0], "n2 refuses clients, because it sees too few nodes");
    assert!(lines[1].contains("may have the only replica"), "{}", lines[1]);
    overview.nodes.extend((0..60).map(|n| node(&format!("m{n}"), 0, 0)));
    assert!(
        render_small(&overview).join("\n").contains("event 2 of"),
        "many nodes leave space for events"
    );
}

#[test]
fn escape_sequences_in_names_are_sanitized() {
    let text = screen::render(&sample_overview(), Size { rows: 40, columns: 120 }).join("\n");
    assert!(text.contains("eve\\u001b[2J") && !text.contains('\x1b'), "{text}");
}

#[test]
fn dropping_the_screen_restores_the_terminal() {
    let mut out = Vec::new();
    let mut screen = Screen::open(&mut out).expect("it opens");
    screen
        .show(&["one line".to_owned(), "two".to_owned()], Size { rows: 1, columns: 3 })
        .expect("it shows");
    drop(screen);
    let text = String::from_utf8(out).expect("text");
    assert!(text.contains("\x1b[Hone\x1b[K\x1b[J") && text.ends_with("\x1b[?1049l"), "{text:?}");
}
