//! Translates writes of stored objects to requests of the Kubernetes API.
//!
//! The API's protobuf format equals the stored one, so only the metadata is encoded again.

use prost::Message;
use serde_json::json;

use crate::kubernetes::objects::ObjectCatalog;
use crate::kubernetes::population::{ObjectIndex, ObjectWrite, Population};
use crate::rest;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const MAGIC: &[u8] = b"k8s\0";

/// Kubernetes' `runtime.Unknown`.
#[derive(Message)]
struct ApiEnvelope {
    #[prost(bytes = "vec", tag = "1")]
    types: Vec<u8>,
    #[prost(message, required, tag = "2")]
    object: ApiObject,
}

#[derive(Message)]
struct ApiObject {
    #[prost(message, required, tag = "1")]
    metadata: ApiMetadata,
    #[prost(bytes = "vec", tag = "2")]
    spec: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    status: Vec<u8>,
}

/// The part of `ObjectMeta` that a client sets. Decoding drops the UID and the managed fields.
#[derive(Message)]
struct ApiMetadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    generate_name: String,
    #[prost(string, tag = "6")]
    resource_version: String,
    #[prost(bytes = "vec", repeated, tag = "11")]
    labels: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "12")]
    annotations: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "13")]
    owner_references: Vec<Vec<u8>>,
}

/// Returns the requests that create the namespaces and the nodes.
pub(super) fn setup(
    catalog: &ObjectCatalog,
    population: &Population<'_>,
    nodes: u32,
) -> Vec<Vec<u8>> {
    let create = |path: &str, name: &str| {
        let body = json!({ "metadata": { "name": name } }).to_string();
        rest::request("POST", path, rest::JSON, body.as_bytes())
    };
    let namespaces = catalog.namespaces.iter().map(|name| create("/api/v1/namespaces", name));
    let leases = (0..nodes).map(|node| population.initial(ObjectIndex::Lease(node)));
    namespaces.chain(leases.map(|lease| create("/api/v1/nodes", &locate(&lease).1))).collect()
}

/// Returns the request that performs `write`.
pub(super) fn change(write: &ObjectWrite) -> Vec<u8> {
    let (collection, name) = locate(write);
    let Some(value) = &write.value else {
        let path = format!("{collection}/{name}?gracePeriodSeconds=0");
        return rest::request("DELETE", &path, PROTOBUF, &[]);
    };

    let mut envelope = decode(value).expect("the catalog encodes valid objects");
    if write.revision == 0 {
        let path = format!("{collection}?fieldManager=kube-controller-manager");
        return rest::request("POST", &path, PROTOBUF, &encode(&envelope));
    }

    envelope.object.metadata.resource_version = write.revision.to_string();
    let subresource = if matches!(write.object, ObjectIndex::Pod(_)) { "/status" } else { "" };
    let path = format!("{collection}/{name}{subresource}?fieldManager=kubelet");
    rest::request("PUT", &path, PROTOBUF, &encode(&envelope))
}

/// Returns the request that reads the object of `write`.
pub(super) fn read(write: &ObjectWrite) -> Vec<u8> {
    let (collection, name) = locate(write);
    rest::request("GET", &format!("{collection}/{name}"), PROTOBUF, &[])
}

/// Returns the resource version of an encoded object, which is its modification revision.
pub(super) fn revision(body: &[u8]) -> Option<i64> {
    decode(body)?.object.metadata.resource_version.parse().ok()
}

/// Returns the path of the object's collection, and its name.
fn locate(write: &ObjectWrite) -> (String, String) {
    let key = String::from_utf8_lossy(&write.key);
    let parts: Vec<&str> = key.split('/').collect();
    let ["", "registry", resource, namespace, name] = parts[..] else {
        unreachable!("the catalog has only namespaced objects");
    };
    let group = match write.object {
        ObjectIndex::Pod(_) | ObjectIndex::Event(_) => "api",
        ObjectIndex::Lease(_) => "apis/coordination.k8s.io",
    };
    (format!("/{group}/v1/namespaces/{namespace}/{resource}"), name.to_owned())
}

fn decode(bytes: &[u8]) -> Option<ApiEnvelope> {
    ApiEnvelope::decode(bytes.strip_prefix(MAGIC)?).ok()
}

fn encode(envelope: &ApiEnvelope) -> Vec<u8> {
    [MAGIC, &envelope.encode_to_vec()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::ObjectCounts;

    #[test]
    fn pod_writes_become_creates_status_updates_and_deletes() {
        let catalog = ObjectCatalog::new(1, 1).unwrap();
        let population =
            Population::new(&catalog, ObjectCounts { pods: 1, nodes: 1, events: 0 }, 1);
        let mut write = population.initial(ObjectIndex::Pod(0));
        write.key = b"/registry/pods/shop/web".to_vec();
        assert!(change(&write).starts_with(b"POST /api/v1/namespaces/shop/pods?"));

        write.revision = 7;
        let update = change(&write);
        assert!(update.starts_with(b"PUT /api/v1/namespaces/shop/pods/web/status?"));
        let body = update.windows(MAGIC.len()).position(|window| window == MAGIC).unwrap();
        assert_eq!(revision(&update[body..]), Some(7));

        write.value = None;
        assert!(change(&write).starts_with(b"DELETE /api/v1/namespaces/shop/pods/web?"));
    }
}
