//! Entry point of the `chaos` binary.
use std::process::ExitCode;

fn main() -> ExitCode {
    simulations::processes::main()
}
