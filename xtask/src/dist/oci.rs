//! Writes each variant of the image as an archive in the OCI image layout.
//!
//! `index.json` refers to a single multi-architecture index, so tools can read an archive without
//! being told a tag. `image-tags.txt` lists the tags to push it under.
//!
//! Docker's classic image store ignores that index. It reads `manifest.json`, which lists the same
//! blobs as one image per architecture.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::architecture::Architecture;
use super::files;
use super::release::{Release, VERSION};
use super::rootfs::{CA_BUNDLE, Variant};

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// The layers of one architecture's image, lowest first.
#[derive(Clone, Default)]
struct Layers {
    descriptors: Vec<Value>,
    /// The digests of the uncompressed layers.
    diff_ids: Vec<String>,
}

pub(super) fn write(release: &Release, architectures: &[Architecture]) -> Result<(), String> {
    let layout = release.work.join("oci");
    files::write(&layout.join("oci-layout"), json!({ "imageLayoutVersion": "1.0.0" }).to_string())?;
    let mut stacks = vec![Layers::default(); architectures.len()];
    let mut listing = String::new();
    // Each variant adds a layer to the previous one, and keeps its blobs.
    for variant in Variant::ALL {
        let tags = tags(&release.etcd_version, VERSION, variant);
        let local_name = format!("localhost/quoin:{}", tags[0]);
        let mut docker_images = Vec::new();
        let mut documents = Vec::new();
        let mut manifests = Vec::new();
        for (&architecture, layers) in architectures.iter().zip(&mut stacks) {
            add_layer(release, &layout, &variant.layer(release, architecture), layers)?;
            let config = add_json(&layout, CONFIG, &config(release, architecture, layers))?;
            docker_images.push(docker_image(&local_name, architecture, &config, layers));
            let manifest = json!({
                "schemaVersion": 2,
                "mediaType": MANIFEST,
                "config": config,
                "layers": layers.descriptors,
            });
            let mut manifest = add_json(&layout, MANIFEST, &manifest)?;
            manifest["platform"] = json!({ "os": "linux", "architecture": architecture.name() });
            manifests.push(manifest.clone());
            documents.extend([config, manifest]);
        }
        files::write(&layout.join("manifest.json"), json!(docker_images).to_string())?;

        let mut image = add_json(&layout, INDEX, &index(&manifests))?;
        image["annotations"] = json!({
            "org.opencontainers.image.ref.name": tags[0],
            "io.containerd.image.name": local_name,
        });
        documents.push(image.clone());
        files::write(&layout.join("index.json"), index(&[image]).to_string())?;

        let name = format!("quoin-v{VERSION}{}.oci.tar", variant.suffix());
        files::tar(&release.output().join(&name), &layout, &files::list(&layout)?, release.epoch)?;
        listing.extend(tags.iter().map(|tag| format!("{name} {tag}\n")));
        for document in documents {
            let path = layout.join(blob(&document));
            fs::remove_file(&path).map_err(files::at(&path))?;
        }
    }
    files::write(&release.output().join("image-tags.txt"), listing)
}

/// Returns the tags of a variant. Installers parse a tag as etcd's version, so most start with it.
fn tags(etcd: &str, quoin: &str, variant: Variant) -> Vec<String> {
    let mut tags = vec![format!("v{etcd}-quoin.{quoin}"), quoin.to_owned()];
    // The tags of etcd's and Kubernetes' images move to each new release, but not to a prerelease.
    if !quoin.contains('-') {
        tags.extend([format!("v{etcd}"), format!("{etcd}-0")]);
    }
    tags.into_iter().map(|tag| tag + variant.suffix()).collect()
}

/// Sets no `ETCD_*` variable, because it would conflict with the flag of the same name.
fn config(release: &Release, architecture: Architecture, layers: &Layers) -> Value {
    json!({
        "created": release.created,
        "os": "linux",
        "architecture": architecture.name(),
        "config": {
            "User": "0",
            "Env": [
                "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                format!("SSL_CERT_FILE=/{CA_BUNDLE}"),
            ],
            "Cmd": ["/usr/local/bin/etcd"],
            "WorkingDir": "/var/lib/etcd/",
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
            "Labels": {
                "org.opencontainers.image.title": "quoin",
                "org.opencontainers.image.version": VERSION,
                "org.opencontainers.image.revision": release.commit,
            },
        },
        "rootfs": { "type": "layers", "diff_ids": layers.diff_ids },
    })
}

/// Returns an entry of `manifest.json`. A name there refers to a single architecture, so arm64 has
/// a suffix, as in etcd's tags.
fn docker_image(name: &str, architecture: Architecture, config: &Value, layers: &Layers) -> Value {
    let name = match architecture {
        Architecture::Amd64 => name.to_owned(),
        Architecture::Arm64 => format!("{name}-arm64"),
    };
    let layers: Vec<String> = layers.descriptors.iter().map(blob).collect();
    json!({ "Config": blob(config), "RepoTags": [name], "Layers": layers })
}

fn index(manifests: &[Value]) -> Value {
    json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": manifests })
}

fn add_layer(
    release: &Release,
    layout: &Path,
    directory: &Path,
    layers: &mut Layers,
) -> Result<(), String> {
    let archive = release.work.join("layer.tar");
    files::tar(&archive, directory, &files::list(directory)?, release.epoch)?;
    layers.diff_ids.push(digest(&archive)?);
    layers.descriptors.push(add_blob(layout, LAYER, &files::gzip(&archive)?)?);
    Ok(())
}

fn add_json(layout: &Path, media_type: &str, document: &Value) -> Result<Value, String> {
    let path = layout.with_extension("json");
    files::write(&path, document.to_string())?;
    add_blob(layout, media_type, &path)
}

/// Moves a file into the layout, and returns its descriptor.
fn add_blob(layout: &Path, media_type: &str, path: &Path) -> Result<Value, String> {
    let digest = digest(path)?;
    let size = path.metadata().map_err(files::at(path))?.len();
    let descriptor = json!({ "mediaType": media_type, "digest": digest, "size": size });
    files::copy(path, &layout.join(blob(&descriptor)), 0o644)?;
    fs::remove_file(path).map_err(files::at(path))?;
    Ok(descriptor)
}

fn digest(path: &Path) -> Result<String, String> {
    Ok(format!("sha256:{}", files::sha256(path)?))
}

/// Returns the path of a descriptor's blob, relative to the layout.
fn blob(descriptor: &Value) -> String {
    let digest = descriptor["digest"].as_str().unwrap_or_default();
    format!("blobs/{}", digest.replace(':', "/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_final_releases_take_the_moving_tags() {
        let expected = ["v3.7.1-quoin.1.0.0", "1.0.0", "v3.7.1", "3.7.1-0"];
        assert_eq!(tags("3.7.1", "1.0.0", Variant::Plain), expected);
        let expected = ["v3.7.1-quoin.1.1.0-rc.1-shell", "1.1.0-rc.1-shell"];
        assert_eq!(tags("3.7.1", "1.1.0-rc.1", Variant::Shell), expected);
    }
}
