//! Fails if something that a release offers disappears or changes. surface.py checks additions.
//!
//! The Rust API is checked by compiling `rust/`, which freeze.py generates: a compile error
//! there means that a released item has changed. All else is checked against the lists in
//! `released/`. The fix is always in the product, never in those files.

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
