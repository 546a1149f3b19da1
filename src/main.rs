//! The `keepfs` binary. All of its logic is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    keepfs::main()
}
