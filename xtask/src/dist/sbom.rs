//! Writes the software bill of materials of one architecture, in CycloneDX 1.5.

use serde_json::{Value, json};

use super::architecture::Architecture;
use super::crates::{CrateId, LinkedCrate, ROOT_PACKAGE};
use super::release::{Release, VERSION};
use super::rootfs::DebianPackage;
use super::{files, tools};

pub(super) fn write(
    release: &Release,
    architecture: Architecture,
    crates: &[LinkedCrate],
    debian: &[DebianPackage],
) -> Result<(), String> {
    let mut components: Vec<Value> = crates.iter().map(crate_component).collect();
    let mut rust = library("rust-std", "MIT OR Apache-2.0");
    rust["version"] = tools::rust_version()?.into();
    let runtime = [
        rust,
        library("musl", "MIT"),
        library("llvm-libunwind", "Apache-2.0 WITH LLVM-exception"),
        library("zig-compiler-rt", "MIT"),
    ];
    let mut direct: Vec<Value> = runtime.iter().map(|one| one["bom-ref"].clone()).collect();
    direct.push(purl(&CrateId { name: ROOT_PACKAGE.into(), version: VERSION.into() }).into());
    components.extend(runtime);
    components.extend(debian.iter().map(debian_component));

    let mut dependencies = vec![json!({ "ref": "quoin", "dependsOn": direct })];
    dependencies.extend(crates.iter().map(|linked| {
        let direct: Vec<String> = linked.dependencies.iter().map(purl).collect();
        json!({ "ref": purl(&linked.id), "dependsOn": direct })
    }));
    let bom = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "timestamp": release.created,
            "component": {
                "type": "application",
                "bom-ref": "quoin",
                "name": "quoin",
                "version": VERSION,
                "licenses": [{ "expression": env!("CARGO_PKG_LICENSE") }],
                "properties": [
                    { "name": "quoin:commit", "value": release.commit },
                    { "name": "quoin:target", "value": architecture.target() },
                ],
            },
        },
        "components": components,
        "dependencies": dependencies,
    });
    let name = format!("{}.cdx.json", Release::stem(architecture));
    files::write(&release.output().join(name), format!("{bom:#}\n"))
}

fn library(name: &str, license: &str) -> Value {
    json!({
        "type": "library",
        "bom-ref": name,
        "name": name,
        "licenses": [{ "expression": license }],
    })
}

fn crate_component(linked: &LinkedCrate) -> Value {
    let mut component = library(&linked.id.name, &linked.license);
    component["bom-ref"] = purl(&linked.id).into();
    component["version"] = linked.id.version.clone().into();
    // A package URL would claim that a crate of the workspace is the one on crates.io.
    if let Some(checksum) = &linked.checksum {
        component["purl"] = purl(&linked.id).into();
        component["hashes"] = json!([{ "alg": "SHA-256", "content": checksum }]);
    }
    component
}

fn debian_component(package: &DebianPackage) -> Value {
    let DebianPackage { name, version, architecture, sha256, is_shell_only } = package;
    let purl = format!("pkg:deb/debian/{name}@{}?arch={architecture}", escape(version));
    let shipped_in = if *is_shell_only { "the shell image" } else { "both images" };
    json!({
        "type": "application",
        "bom-ref": purl,
        "purl": purl,
        "name": name,
        "version": version,
        "scope": "optional",
        "hashes": [{ "alg": "SHA-256", "content": sha256 }],
        "properties": [{ "name": "quoin:shipped-in", "value": shipped_in }],
    })
}

fn purl(id: &CrateId) -> String {
    format!("pkg:cargo/{}@{}", id.name, escape(&id.version))
}

fn escape(version: &str) -> String {
    version.replace('+', "%2B")
}
