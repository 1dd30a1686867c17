//! Generates the messages and a client from `leasehold.proto`, without `protoc`.

use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=leasehold.proto");
    let files = protox::compile(["leasehold.proto"], ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), files.encode_to_vec())?;
    let code = tonic_prost_build::configure().build_transport(false).build_server(false);
    Ok(code.compile_fds(files)?)
}
