//! Tests of crashes, partitions, slow or hung disks, slow links and external unmounts.

mod durability;
mod hung_disks;
mod no_hang;
mod observers;
mod partition;
mod set_back;
mod sick_observers;
mod slow_disks;
mod slow_links;
mod unmount;
