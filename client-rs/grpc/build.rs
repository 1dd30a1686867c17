//! Generates the messages, the service and a client from `leasehold.proto`, without `protoc`.

use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=leasehold.proto");
    let files = protox::compile(["leasehold.proto"], ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), files.encode_to_vec())?;
    let common = tonic_prost_build::configure().build_transport(false);
    common.clone().build_server(false).compile_fds(files.clone())?;
    // The client keeps tonic's own codec, as in a user's program.
    std::fs::create_dir_all(out.join("server"))?;
    let server = common.build_client(false).use_arc_self(true).out_dir(out.join("server"));
    let server = server.extern_path(".leasehold.v1", "crate").codec_path("crate::codec::Small");
    Ok(server.compile_fds(files)?)
}
