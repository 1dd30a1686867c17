//! Short tests of real clusters, which need neither root nor other programs. Part of `make test`.

mod access;
mod backup_files;
mod bad_input;
mod blocking;
mod cores;
mod demo;
mod diagnostics;
mod directory;
mod doctor;
mod documents;
mod init;
mod input;
mod io;
mod maintenance;
mod modes;
mod names;
mod notify;
mod probe;
mod restart;
mod retransmission;
mod revocation;
mod secret;
mod snapshot;
mod standing;
