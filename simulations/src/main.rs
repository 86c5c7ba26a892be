//! The `simulations` program: arguments in, exit code out.
use std::process::ExitCode;

use mimalloc::MiMalloc;

/// The same as in `orbweb`. With the allocator of the C library, a run spends a quarter of its time there.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    simulations::simulate::main()
}
