//! Generates the tonic server traits of the `grpc` feature. Everything else is committed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    #[cfg(feature = "grpc")]
    generate_servers()?;
    Ok(())
}

/// Writes one file per package to `OUT_DIR`, containing only its `*_server` modules.
#[cfg(feature = "grpc")]
fn generate_servers() -> Result<(), Box<dyn std::error::Error>> {
    const SERVICES: [(&str, &str); 5] = [
        ("etcdserverpb", "etcdserverpb/rpc.proto"),
        ("grpc.health.v1", "grpc/health/v1/health.proto"),
        ("quoinpb", "quoinpb/inspect.proto"),
        ("v3electionpb", "v3electionpb/v3election.proto"),
        ("v3lockpb", "v3lockpb/v3lock.proto"),
    ];
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = protox::compile(SERVICES.map(|(_, proto)| proto), ["proto"])?;
    let generator = tonic_prost_build::configure().build_client(false).build_transport(false);
    generator.codec_path("crate::codec::Codec").compile_fds(descriptors)?;
    for (package, _) in SERVICES {
        let path = out.join(format!("{package}.rs"));
        let code = std::fs::read_to_string(&path)?;
        // The servers follow the messages.
        let servers = code.find("/// Generated server implementations.").ok_or("no server")?;
        std::fs::write(&path, &code[servers..])?;
    }
    Ok(())
}
