//! The entry point of the `orbweb` binary.
use std::process::ExitCode;

use orbweb::node::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    orbweb::cli::run(std::env::args_os())
}
