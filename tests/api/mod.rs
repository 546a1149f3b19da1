//! Fails if something that a release offers disappears or changes. surface.py checks additions.
//!
//! The Rust API is checked by compiling `rust/`, which freeze.py generates: a compile error
//! there means that a released item has changed. All else is checked against the lists in
//! `released/`. The fix is always in the product, never in those files.
//!
//! These tests do not check the values of constants, defaults, methods of types without a public
//! path, JSON fields that their cluster never produces, restic's routes or the fields of the
//! services' messages. `released/golden.sha256` pins the golden files of released levels, and
//! `released/variants.txt` their enums.
//!
//! # Freezing a release
//!
//! 1. Run `freeze.py` as its header says, and `surface.py --freeze`. Empty `intended.txt`.
//! 2. Extend the lists in `released/`. The cluster test writes the fields that it saw to
//!    `tmp/api-outputs.txt` in the target directory.
//! 3. Write its data directory with `tests/releases/make.sh`.
//! 4. Add it to `tests/set-up` and `tests/system/releases/programs.rs`, and move the tests of the
//!    release before it to `long` in the plan.

#[macro_use]
mod pins;
#[rustfmt::skip]
mod rust;

mod command_line;
mod golden;
mod lists;
mod outputs;
mod services;
mod settings;
mod shapes;
mod variants;
mod version;
