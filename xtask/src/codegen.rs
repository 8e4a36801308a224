//! `cargo xtask codegen`: generates Rust from the `.proto` files of `quoin-api`, without protoc.
//!
//! The output is committed, so builds need no generator and wire format changes show up in review.
//! With `--check`, the command writes nothing and fails if the committed files are stale.

mod schema;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// All schema files, relative to the proto directory.
const PROTOS: [&str; 14] = [
    "authpb/auth.proto",
    "etcdserverpb/etcdserver.proto",
    "etcdserverpb/raft_internal.proto",
    "etcdserverpb/rpc.proto",
    "grpc/health/v1/health.proto",
    "leasepb/lease.proto",
    "membershippb/membership.proto",
    "mvccpb/kv.proto",
    "quoinpb/inspect.proto",
    "raftpb/raft.proto",
    "snappb/snap.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
    "walpb/record.proto",
];

/// Schema files of the client-facing services. The JSON gateway gets tables of their fields, and
/// tests that reflect on them get their descriptors.
const SERVICES: [&str; 4] = [
    "etcdserverpb/rpc.proto",
    "quoinpb/inspect.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
];
/// Name of the generated file that holds the service descriptors.
const DESCRIPTORS: &str = "services.bin";

/// Generates the messages and services of `quoin-api`, or checks that they are up to date.
pub(crate) fn run(check: bool) -> Result<(), String> {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let protos = crates.join("core/api/proto");
    let services = compile_services(&protos)?;

    let scratch = Scratch::create()?;
    generate(&protos, &scratch.0)?;
    let mut api = read_all(&scratch.0)?;
    api.insert(DESCRIPTORS.to_owned(), services.encode_file_descriptor_set());
    update(&crates.join("core/api/src/generated"), &api, check)?;

    let tables = schema::tables(&services.descriptor_pool())?;
    let gateway = BTreeMap::from([("schema.rs".to_owned(), tables.into_bytes())]);
    update(&crates.join("net/json-gateway/src/generated"), &gateway, check)
}

/// Makes the directory `target` hold exactly the `fresh` files. With `check`, fails if it does not.
fn update(target: &Path, fresh: &BTreeMap<String, Vec<u8>>, check: bool) -> Result<(), String> {
    let stale = differing(fresh, &read_all(target)?);
    if stale.is_empty() {
        return Ok(());
    }
    if check {
        return Err(format!("run `cargo xtask codegen`, out of date: {}", stale.join(", ")));
    }

    fs::create_dir_all(target).map_err(|error| describe(target, &error))?;
    for name in stale {
        let path = target.join(&name);
        let result = match fresh.get(&name) {
            Some(bytes) => fs::write(&path, bytes),
            None => fs::remove_file(&path),
        };
        result.map_err(|error| describe(&path, &error))?;
    }
    Ok(())
}

/// Compiles the schema into one file per package in `out`.
fn generate(protos: &Path, out: &Path) -> Result<(), String> {
    let descriptors = protox::compile(PROTOS, [protos]).map_err(|error| format!("{error:?}"))?;
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .build_transport(false)
        .codec_path("crate::codec::Codec")
        .client_mod_attribute(".", r#"#[cfg(feature = "client")]"#)
        .build_server(false)
        .emit_rerun_if_changed(false)
        .out_dir(out)
        .compile_fds(descriptors)
        .map_err(|error| format!("generate: {error}"))?;

    // The build script of `quoin-api` generates the servers, for the `grpc` feature only.
    for (name, mut code) in read_all(out)? {
        if String::from_utf8_lossy(&code).contains("/// Generated client implementations.") {
            let include = format!("include!(concat!(env!(\"OUT_DIR\"), \"/{name}\"));");
            code.extend(format!("#[cfg(feature = \"grpc\")]\n{include}\n").bytes());
            let path = out.join(name);
            fs::write(&path, code).map_err(|error| describe(&path, &error))?;
        }
    }
    Ok(())
}

/// Compiles the client-facing services, without source comments.
fn compile_services(protos: &Path) -> Result<protox::Compiler, String> {
    let mut compiler = protox::Compiler::new([protos]).map_err(|error| format!("{error:?}"))?;
    compiler.include_imports(true).include_source_info(false);
    compiler.open_files(SERVICES).map_err(|error| format!("{error:?}"))?;
    Ok(compiler)
}

/// Returns the names of the files that are missing from either set or whose contents differ.
fn differing(
    fresh: &BTreeMap<String, Vec<u8>>,
    committed: &BTreeMap<String, Vec<u8>>,
) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for (name, bytes) in fresh {
        if committed.get(name) != Some(bytes) {
            names.push(name.clone());
        }
    }
    names.extend(committed.keys().filter(|name| !fresh.contains_key(*name)).cloned());
    names
}

/// Reads the generated files in `dir`. Returns an empty map if the directory does not exist.
fn read_all(dir: &Path) -> Result<BTreeMap<String, Vec<u8>>, String> {
    let mut files = BTreeMap::new();
    if !dir.exists() {
        return Ok(files);
    }
    for entry in fs::read_dir(dir).map_err(|error| describe(dir, &error))? {
        let path = entry.map_err(|error| describe(dir, &error))?.path();
        if path.extension().is_none_or(|extension| extension != "rs" && extension != "bin") {
            continue;
        }
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
            return Err(format!("{}: file name is not UTF-8", path.display()));
        };
        let bytes = fs::read(&path).map_err(|error| describe(&path, &error))?;
        files.insert(name.to_owned(), bytes);
    }
    Ok(files)
}

fn describe(path: &Path, error: &std::io::Error) -> String {
    format!("{}: {error}", path.display())
}

/// A temporary directory that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn create() -> Result<Self, String> {
        let dir = std::env::temp_dir().join(format!("quoin-codegen-{}", std::process::id()));
        fs::create_dir_all(&dir).map_err(|error| describe(&dir, &error))?;
        Ok(Self(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("{}", describe(&self.0, &error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, differing};

    #[test]
    fn changed_new_and_leftover_files_are_stale() {
        let files = |list: &[(&str, &str)]| -> BTreeMap<String, Vec<u8>> {
            list.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec())).collect()
        };
        let fresh = files(&[("a.rs", "1"), ("b.rs", "2"), ("c.rs", "3")]);
        let committed = files(&[("a.rs", "1"), ("b.rs", "old"), ("d.rs", "4")]);
        assert_eq!(differing(&fresh, &committed), ["b.rs", "c.rs", "d.rs"]);
        assert!(differing(&fresh, &fresh).is_empty());
    }
}
