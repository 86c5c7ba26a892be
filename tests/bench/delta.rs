//! Measures the bytes that delta compression saves and the time that it costs, on typical application updates. Run it
//! with `cargo bench -p orbweb-centrifuge --bench delta`.
#![expect(clippy::print_stdout, clippy::unwrap_used, reason = "a bench prints and may panic")]
use std::time::Instant;

use orbweb_centrifuge::compute_delta;
use serde_json::{Value, json};

/// The number of updates per payload type.
const UPDATES: u64 = 2000;

fn main() {
    println!(
        "| payload | bytes | delta bytes | saved | time per update |\n|{}",
        " --- |".repeat(5)
    );
    print("prices of 20 shares, one changes", prices);
    print("the state of a game with 30 players, three move", game);
    print("a document of 40 lines, one is edited", document);
    print("a chat message, all of it new", chat);
}

fn print(name: &str, update: impl Fn(u64) -> Value) {
    let payloads: Vec<Vec<u8>> =
        (0..=UPDATES).map(|number| serde_json::to_vec(&update(number)).unwrap()).collect();
    let started_at = Instant::now();
    let sent = payloads
        .windows(2)
        .map(|pair| compute_delta(&pair[0], &pair[1]).map_or(pair[1].len(), |it| it.len()));
    let sent: usize = sent.sum();
    let micros = started_at.elapsed().as_micros() as f64 / UPDATES as f64;
    let full_size: usize = payloads[1..].iter().map(Vec::len).sum();
    let (updates, saved) = (UPDATES as usize, 100 - 100 * sent / full_size);
    println!(
        "| {name} | {} | {} | {saved} % | {micros:.1} µs |",
        full_size / updates,
        sent / updates
    );
}

/// A deterministic pseudo-random number.
fn pseudo_random(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29) % 100_000
}

fn prices(update: u64) -> Value {
    let share = |id: u64| {
        // The last update in which the price of this share changed.
        let changed = update - (update + 20 - id) % 20 * u64::from(update >= 20);
        json!({"symbol": format!("SHARE{id:02}"), "price": pseudo_random(changed + id * 7), "currency": "EUR"})
    };
    json!({"market": "open", "shares": (0..20).map(share).collect::<Vec<_>>()})
}

fn game(update: u64) -> Value {
    let player = |id: u64| {
        let moved = update / 10 + u64::from(id / 3 <= update % 10);
        json!({"id": id, "x": pseudo_random(moved + id), "y": pseudo_random(moved * 3 + id), "health": 100 - id})
    };
    json!({"tick": update, "players": (0..30).map(player).collect::<Vec<_>>()})
}

fn document(update: u64) -> Value {
    let line = |number: u64| {
        let edited = (update + 40 - number) / 40;
        format!(
            "Line {number} of the document says {} and {}.",
            pseudo_random(number),
            pseudo_random(edited * 41 + number)
        )
    };
    json!({"version": update, "lines": (0..40).map(line).collect::<Vec<_>>()})
}

fn chat(update: u64) -> Value {
    json!({"from": format!("user{}", pseudo_random(update) % 50), "text": format!("{:x} {:x}", pseudo_random(update), pseudo_random(update * 3))})
}
