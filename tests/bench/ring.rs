//! Measures slot placement on the ring: balance, slots moved by a join, and computation time. Run it with `cargo bench
//! --bench ring`. It prints the results and measures nothing else.
#![expect(clippy::print_stdout, clippy::unwrap_used, reason = "a bench prints and may panic")]
mod name_sets;

use std::time::Instant;

use orbweb_members::placement::Placement;
use orbweb_members::view::{Member, View};
use orbweb_protocol::ids::{Incarnation, NodeId, SLOTS_DEFAULT, Slot};

use name_sets::{SETS, name};

const SIZES: [usize; 3] = [3, 10, 100];
const ROUNDS: usize = 21;

fn main() {
    println!("{SETS} sets of names, {SLOTS_DEFAULT} slots; median / worst of the sets");
    for nodes in SIZES {
        let sets = 0..SETS;
        let balance = sets.clone().map(|set| max_to_mean_ratio(set, nodes)).collect();
        let moved = sets.clone().map(|set| moved_to_ideal_ratio(set, nodes)).collect();
        let millis = (0..ROUNDS).map(|round| compute_millis(round % SETS, nodes)).collect();
        println!(
            "{nodes:>4} nodes: max/mean owned {}, moved by a join/ideal {}, computed in ms {}",
            median_worst(balance),
            median_worst(moved),
            median_worst(millis)
        );
    }
}

fn view(set: usize, nodes: usize) -> View {
    View::new((0..nodes).map(|node| Member {
        id: NodeId {
            name: name(set, node).parse().unwrap(),
            incarnation: Incarnation(node as u128 + 1),
        },
        weight: 1,
    }))
}

fn max_to_mean_ratio(set: usize, nodes: usize) -> f64 {
    let view = view(set, nodes);
    let placement = Placement::compute(&view, SLOTS_DEFAULT);
    let max_owned =
        view.members().iter().map(|m| placement.slot_count_of(m.id.incarnation)).max().unwrap();
    max_owned as f64 * nodes as f64 / f64::from(SLOTS_DEFAULT)
}

fn moved_to_ideal_ratio(set: usize, nodes: usize) -> f64 {
    let before = Placement::compute(&view(set, nodes), SLOTS_DEFAULT);
    let after = Placement::compute(&view(set, nodes + 1), SLOTS_DEFAULT);
    let moved = (0..SLOTS_DEFAULT)
        .map(Slot)
        .filter(|&s| before.preferred_owner(s) != after.preferred_owner(s))
        .count();
    moved as f64 * (nodes + 1) as f64 / f64::from(SLOTS_DEFAULT)
}

fn compute_millis(set: usize, nodes: usize) -> f64 {
    let view = view(set, nodes);
    let start = Instant::now();
    let placement = Placement::compute(&view, SLOTS_DEFAULT);
    let elapsed = start.elapsed();
    assert_eq!(placement.slots(), SLOTS_DEFAULT);
    elapsed.as_secs_f64() * 1e3
}

fn median_worst(mut samples: Vec<f64>) -> String {
    samples.sort_by(f64::total_cmp);
    format!("{:.3} / {:.3}", samples[samples.len() / 2], samples[samples.len() - 1])
}
