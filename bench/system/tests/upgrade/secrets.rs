//! A cluster secret means the same to both versions, whatever bytes its file has.

use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::process;

use crate::version::Version;

#[test]
fn a_secret_with_a_mark_a_blank_or_binary_bytes_works_in_a_mixed_cluster() {
    let _slot = process::beside_others();
    let utf16 = "\u{feff}0123456789abcdef\r\n".encode_utf16().flat_map(u16::to_be_bytes);
    let marked = "\u{feff} 0123456789abcdef\r\n".into();
    let binary = b"\n\xff\xfe\x00\x80\x01\x02\x03\x04\x05\x06\x07\x08\x90\xa0\xb0\x00 ".into();
    for secret in [marked, binary, utf16.collect::<Vec<u8>>()] {
        let mut cluster = Cluster::prepare(Spec::default()).expect("a directory");
        std::fs::write(cluster.secret_file(), &secret).expect("written");
        // A cluster begins only when all its nodes have met.
        for (node, version) in [(1, Version::Old), (2, Version::New), (3, Version::Old)] {
            cluster.use_programs(&version.programs());
            cluster.spawn(node).expect("it starts");
        }
        cluster.wait_ready(PATIENCE).expect("the nodes accept each other");
        for version in Version::BOTH {
            cluster.use_programs(&version.programs());
            let mut command = cluster.command_line().expect("it is built");
            command.args(["backup", "create"]).arg(cluster.path().join(format!("{version:?}")));
            let output = command.output().expect("it runs");
            assert!(output.status.success(), "{version:?}, {secret:?}: {output:?}");
        }
    }
}
