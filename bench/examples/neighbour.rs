//! The busy program of `bench neighbours` by itself, to be built with another release of the library.
//!
//! Usage, with `LEASEHOLD_ENDPOINTS` set: `neighbour ROLE:NUMBER`

#[path = "../src/neighbours/busy.rs"]
pub mod busy;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let neighbour = std::env::args().nth(1).unwrap_or_default().parse::<busy::Neighbour>()?;
    Ok(busy::run(neighbour)?)
}
