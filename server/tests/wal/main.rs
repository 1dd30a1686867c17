//! The write-ahead log: recovery, damage, failing disks and crash images.

mod damage;
mod disk;
mod failure;
mod images;
mod overlap;
mod pages;
mod recovery;
mod wal_support;
