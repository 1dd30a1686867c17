//! The Python, Java and Go libraries side by side, on one cluster and under the same faults.

mod contention;
mod driver;
mod servers;
mod table;
