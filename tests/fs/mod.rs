//! The filesystem, as programs see it through the kernel.

mod browsing;
mod exec;
mod limits;
mod lock_threads;
mod on_observers;
mod on_replicas;
mod posix;
mod space;
