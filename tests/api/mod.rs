//! Fails if something that the last release offers disappears or changes.
//!
//! `.ci/run` checks the Rust API by compiling `documented.rs`. All else is checked against the
//! lists in `released/`. A line leaves them only with an upgrade step in the changelog.
//!
//! These tests do not check the values of constants, defaults, JSON fields that their cluster never
//! produces, restic's routes or the fields of the services' messages. `released/golden.sha256` pins
//! the golden files of released levels, and `released/variants.txt` their enums.
//!
//! # Freezing a release
//!
//! 1. Add the library items that its docs newly show to `documented.rs`.
//! 2. Extend the lists in `released/`. The cluster test writes the fields that it saw to
//!    `tmp/api-outputs.txt` in the target directory.
//! 3. Write its data directory with `tests/releases/make.sh`.
//! 4. Put it in place of the release before it in `tests/set-up` and
//!    `tests/system/releases/programs.rs`.

mod command_line;
mod golden;
mod lists;
mod outputs;
mod services;
mod settings;
mod shapes;
mod variants;
mod version;
