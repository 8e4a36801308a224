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
    // The generator also writes the messages, and the packages that a file imports.
    let generated = out.join("generated");
    std::fs::create_dir_all(&generated)?;

    for (package, proto) in SERVICES {
        // quoin's own services gain methods, which must not break a user's mock. etcd's have no
        // defaults, because tonic would then drop the associated types of their streams.
        tonic_prost_build::configure()
            .generate_default_stubs(package == "quoinpb")
            .build_client(false)
            .build_transport(false)
            .codec_path("crate::codec::Codec")
            .out_dir(&generated)
            .compile_fds(protox::compile([proto], ["proto"])?)?;

        let name = format!("{package}.rs");
        let code = std::fs::read_to_string(generated.join(&name))?;
        // The servers follow the messages.
        let servers = code.find("/// Generated server implementations.").ok_or("no server")?;
        std::fs::write(out.join(&name), &code[servers..])?;
    }
    Ok(())
}
