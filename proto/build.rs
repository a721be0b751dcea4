//! Compiles the `.proto` files with protox, so that no protoc program is needed.

const PROTOS: &[&str] = &[
    "proto/kuik/v1/backup.proto",
    "proto/kuik/v1/raft.proto",
    "proto/kuik/v1/peer.proto",
    "proto/kuik/v1/control.proto",
    "proto/kuik/v1/transfer.proto",
];
/// The calls that were added after the release of the package `kuik.v1`.
const EXTENDED: &str = "proto/kuik/v1/extended/extended.proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    if std::env::var_os("CARGO_FEATURE_GRPC").is_none() {
        return Ok(());
    }
    let descriptors = protox::compile(PROTOS, ["proto"])?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    tonic_prost_build::configure()
        .generate_default_stubs(true)
        .type_attribute(".", "#[non_exhaustive]")
        .compile_fds(protox::compile([EXTENDED], ["proto"])?)?;
    Ok(())
}
