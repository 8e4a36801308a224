//! Generates applications: the part of a pod that all replicas of a deployment share.

use fastrand::Rng;
use serde_json::{Value, json};

use super::template::{self, NAME_ALPHABET};

/// Vocabularies, separated by spaces.
const DOMAINS: &str = "account ads alert archive audit auth basket billing booking campaign \
    catalog chat checkout claims content coupon customer delivery device document email feature \
    feed fleet forecast fraud geo identity image insight inventory invoice ledger loyalty media \
    metrics model notify order partner payment policy pricing profile quote ranking refund report \
    review risk routing search session shipping stock stream tax tenant ticket video wallet";
const ROLES: &str = "api worker gateway indexer consumer scheduler frontend backend exporter \
    cache sync processor controller router ingest renderer";
const SETTINGS: &str = "url host endpoint port timeout_ms pool_size max_retries enabled topic \
    bucket client_id api_key password region batch_size ttl_seconds queue_name log_level";
const REGISTRIES: &str = "registry.example.com ghcr.example.org/platform \
    481516234210.dkr.ecr.us-east-1.example.com europe-docker.pkg.example.net/production";
const SIDECARS: &str = "envoy fluent-bit otel-collector vault-agent sql-proxy oauth2-proxy";
const LAUNCHERS: &str = "/usr/bin/java /app/server /usr/local/bin/python3 node /entrypoint.sh";

/// The pod template of one deployment.
#[derive(Debug)]
pub(super) struct Application {
    pub(super) namespace: String,
    /// The name of the replica set, which prefixes the names of its pods.
    pub(super) replica_set: String,
    /// The metadata that the replica set controller writes.
    pub(super) metadata: Value,
    pub(super) spec: Value,
    /// Determines the image digests.
    pub(super) seed: u64,
}

impl Application {
    pub(super) fn generate(random: &mut Rng) -> Self {
        let team = word(random, DOMAINS);
        let name = format!("{}-{}", word(random, DOMAINS), word(random, ROLES));
        let letter = |_| char::from(NAME_ALPHABET[random.usize(..NAME_ALPHABET.len())]);
        let hash: String = (0..10).map(letter).collect();
        let replica_set = format!("{name}-{hash}");

        let mut metadata = json!({
            "generateName": format!("{replica_set}-"),
            "labels": {
                "app.kubernetes.io/name": name,
                "app.kubernetes.io/version": version(random),
                "pod-template-hash": hash,
                "team": team,
            },
            "annotations": { "checksum/config": digits(random.u64(..), 64) },
            "ownerReferences": [{
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": replica_set,
                "uid": uid(random), "controller": true, "blockOwnerDeletion": true,
            }],
        });

        for _ in 0..random.usize(0..4) {
            let label = format!("{team}.example.com/{}", word(random, ROLES));
            metadata["labels"][label] = word(random, DOMAINS).into();
            let (name, value) = setting(random);
            metadata["annotations"][format!("example.com/{}", name.replace('_', "-"))] =
                value.into();
        }

        let namespace = format!("{team}-{}", word(random, "prod prod staging"));
        Self { namespace, replica_set, metadata, spec: spec(random, &name), seed: random.u64(..) }
    }
}

/// Returns `count` hexadecimal digits that depend on `seed`.
pub(super) fn digits(seed: u64, count: usize) -> String {
    let mut out = vec![0; count];
    template::hex(seed, &mut out);
    out.into_iter().map(char::from).collect()
}

fn spec(random: &mut Rng, name: &str) -> Value {
    let volumes: Vec<Value> = (0..random.usize(1..4)).map(|at| volume(random, name, at)).collect();
    let variables = random.usize(10..34);
    let mut containers = vec![container(random, name, variables, &volumes)];
    add_probes(random, &mut containers[0]);
    if random.bool() {
        let sidecar = word(random, SIDECARS);
        let variables = random.usize(1..6);
        containers.push(container(random, sidecar, variables, &volumes[..1]));
    }

    let mut spec = json!({
        "containers": containers,
        "volumes": volumes,
        "restartPolicy": "Always",
        "terminationGracePeriodSeconds": 30 * random.u32(1..5),
        "dnsPolicy": "ClusterFirst",
        "serviceAccountName": name,
        "serviceAccount": name,
        "schedulerName": "default-scheduler",
        "enableServiceLinks": random.bool(),
        "securityContext": { "runAsNonRoot": true, "runAsUser": random.u32(1000..65_535) },
    });

    if random.u8(..10) < 2 {
        spec["initContainers"] = json!([container(random, "migrate", 2, &volumes[..1])]);
    }
    if random.bool() {
        spec["nodeSelector"] = json!({ "example.com/pool": word(random, ROLES) });
        spec["topologySpreadConstraints"] = json!([{
            "maxSkew": random.u8(1..4),
            "topologyKey": "topology.kubernetes.io/zone",
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": { "matchLabels": { "app.kubernetes.io/name": name } },
        }]);
    }
    spec
}

fn container(random: &mut Rng, name: &str, variables: usize, volumes: &[Value]) -> Value {
    let argument = |_| {
        let (name, value) = setting(random);
        format!("--{}={value}", name.replace('_', "-"))
    };
    let arguments: Vec<String> = (0..=variables / 4).map(argument).collect();
    let environment: Vec<Value> = (0..variables).map(|_| variable(random, name)).collect();

    let mount = |volume: &Value| {
        let name = volume["name"].as_str().unwrap_or_default();
        let path = format!("{}/{name}", word(random, "/etc /var/lib /mnt /opt/app"));
        json!({ "name": name, "mountPath": path, "readOnly": random.bool() })
    };
    let mounts: Vec<Value> = volumes.iter().map(mount).collect();

    let memory = format!("{}Mi", 64 * random.u32(1..16));
    let requests = json!({ "cpu": format!("{}m", 50 * random.u32(1..20)), "memory": memory });
    json!({
        "name": name,
        "image": format!("{}/{name}:{}", word(random, REGISTRIES), version(random)),
        "command": [word(random, LAUNCHERS)],
        "args": arguments,
        "env": environment,
        "resources": { "limits": { "memory": memory }, "requests": requests },
        "volumeMounts": mounts,
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
        "imagePullPolicy": word(random, "IfNotPresent IfNotPresent Always"),
    })
}

fn add_probes(random: &mut Rng, container: &mut Value) {
    let port = random.u16(3000..10_000);
    container["ports"] = json!([{ "name": "http", "containerPort": port, "protocol": "TCP" }]);
    for probe in &["readinessProbe", "livenessProbe"][..random.usize(1..3)] {
        let path = word(random, "/healthz /ready /actuator/health /status /ping");
        container[probe] = json!({
            "httpGet": { "path": path, "port": port, "scheme": "HTTP" },
            "timeoutSeconds": random.u8(1..6),
            "periodSeconds": 5 * random.u8(1..7),
            "successThreshold": 1,
            "failureThreshold": random.u8(2..7),
        });
    }
}

fn variable(random: &mut Rng, owner: &str) -> Value {
    let (key, value) = setting(random);
    let name = key.to_uppercase();
    let source = match random.u8(..10) {
        0 => json!({ "secretKeyRef": { "name": format!("{owner}-secrets"), "key": key } }),
        1 => json!({ "configMapKeyRef": { "name": format!("{owner}-config"), "key": key } }),
        _ => return json!({ "name": name, "value": value }),
    };
    json!({ "name": name, "valueFrom": source })
}

/// Returns the name of a setting and a value that suits it.
fn setting(random: &mut Rng) -> (String, String) {
    let (domain, kind) = (word(random, DOMAINS), word(random, SETTINGS));
    let service = format!("{domain}-{}", word(random, ROLES));
    let host = format!("{service}.{}-prod.svc.cluster.local", word(random, DOMAINS));
    let value = match kind {
        "url" | "endpoint" => format!("https://{host}:{}/v1", random.u16(3000..10_000)),
        "host" => host,
        "enabled" => random.bool().to_string(),
        "topic" | "bucket" | "queue_name" => format!("{service}-{}", digits(random.u64(..), 8)),
        "client_id" => uid(random),
        "api_key" | "password" => digits(random.u64(..), 32),
        "region" => word(random, "us-east-1 us-west-2 eu-central-1 ap-south-1").to_owned(),
        "log_level" => word(random, "debug info warn error").to_owned(),
        _ => random.u32(1..10_000).to_string(),
    };
    (format!("{domain}_{kind}"), value)
}

fn volume(random: &mut Rng, owner: &str, index: usize) -> Value {
    let name = format!("{}-{}", word(random, DOMAINS), ["config", "data", "certs"][index]);
    let source = format!("{owner}-{name}");
    match random.u8(..4) {
        0 => json!({ "name": name, "emptyDir": {} }),
        1 => json!({ "name": name, "secret": { "secretName": source, "defaultMode": 420 } }),
        2 => json!({ "name": name, "persistentVolumeClaim": { "claimName": source } }),
        _ => json!({ "name": name, "configMap": { "name": source, "defaultMode": 420 } }),
    }
}

fn version(random: &mut Rng) -> String {
    let commit = digits(random.u64(..), 7);
    format!("v{}.{}.{}-{commit}", random.u8(..5), random.u8(..60), random.u8(..20))
}

fn uid(random: &mut Rng) -> String {
    let mut out = [0; 36];
    template::uid(random.u64(..), &mut out);
    out.into_iter().map(char::from).collect()
}

fn word(random: &mut Rng, vocabulary: &'static str) -> &'static str {
    let words: Vec<&str> = vocabulary.split(' ').collect();
    words[random.usize(..words.len())]
}
