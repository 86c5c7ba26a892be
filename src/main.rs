//! The `orbweb` binary: arguments in, exit code out.
use std::process::ExitCode;

use mimalloc::MiMalloc;

/// The allocator of the C library keeps what a crowd of clients took, in gaps that other data doesn't fit into. So a
/// node would outgrow `memory_max`. `allocator.c` sets this one up.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    orbweb::cli::run(std::env::args_os())
}
