//! Entry point of the `simulations` binary.
use std::process::ExitCode;

use orbweb::node::allocator::Allocator;

/// The same allocator as in `orbweb`. With the C library's, a run spends a quarter of its time allocating.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    simulations::simulate::main()
}
