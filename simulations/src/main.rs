//! The `simulations` program: arguments in, exit code out.
use std::process::ExitCode;

use orbweb::allocator::Allocator;

/// The same as in `orbweb`. With the allocator of the C library, a run spends a quarter of its time there.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    simulations::simulate::main()
}
