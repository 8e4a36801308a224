//! Builds pods, leases and events as the API server stores them, with placeholders.

use quoin_yaml::YamlNode;
use serde_json::{Value, json};

use super::managed_fields::entry;
use super::spec::{Application, digits};
use super::template::{PLACEHOLDER_RESTARTS, TemplateSlot};

const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The container lists of a pod's spec, each with the matching list of its status.
const CONTAINER_LISTS: [[&str; 2]; 2] =
    [["containers", "containerStatuses"], ["initContainers", "initContainerStatuses"]];

/// A stage in the life of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kubernetes) enum PodStage {
    /// Created, but not scheduled.
    Pending,
    /// The kubelet is creating the containers.
    Creating,
    /// Running, with a failing readiness probe.
    Unready,
    Ready,
}

impl PodStage {
    pub(super) const ALL: [Self; 4] = [Self::Pending, Self::Creating, Self::Unready, Self::Ready];
}

/// Encodes an object in Kubernetes' protobuf envelope.
pub(super) fn encode(object: &Value) -> Result<Vec<u8>, String> {
    let mut types = Vec::new();
    for (number, name) in (1..).zip(["apiVersion", "kind"]) {
        let text = object[name].as_str().unwrap_or_default().to_owned();
        prost::encoding::string::encode(number, &text, &mut types);
    }
    let mut empty = b"k8s\0".to_vec();
    prost::encoding::bytes::encode(1, &types, &mut empty);
    quoin_kubernetes::replace(&empty, &node(object))
}

/// Returns a pod of `application` at `stage`.
pub(super) fn pod(application: &Application, stage: PodStage) -> Value {
    let mut pod = json!({ "metadata": application.metadata, "spec": application.spec });
    let mut managers = vec![entry("kube-controller-manager", "v1", TemplateSlot::Created, &pod)];
    admit(&mut pod["spec"]);
    pod["status"] = json!({ "phase": "Pending", "qosClass": "Burstable" });
    if stage != PodStage::Pending {
        pod["spec"]["nodeName"] = node_name().into();
        let owned = json!({ "status": status(application, &pod["spec"], stage) });
        managers.push(entry("kubelet", "v1", TemplateSlot::Changed, &owned));
        pod["status"] = owned["status"].clone();
    }
    (pod["apiVersion"], pod["kind"]) = ("v1".into(), "Pod".into());
    identify(&mut pod, &application.namespace, &pod_name(application), managers);
    pod
}

/// Returns the lease that a kubelet renews as its heartbeat.
pub(super) fn lease() -> Value {
    let (version, name) = ("coordination.k8s.io/v1", node_name());
    let uid = TemplateSlot::OwnerUid.placeholder();
    let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": name, "uid": uid });
    let renewed = TemplateSlot::Fraction.placeholder();
    let mut lease = json!({
        "metadata": { "ownerReferences": [owner] },
        "spec": { "holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed },
    });
    let managers = vec![entry("kubelet", version, TemplateSlot::Changed, &lease)];
    (lease["apiVersion"], lease["kind"]) = (version.into(), "Lease".into());
    identify(&mut lease, "kube-node-lease", &name, managers);
    lease
}

/// Returns an event about a pod of `application`.
pub(super) fn event(application: &Application, random: &mut fastrand::Rng) -> Value {
    let (pod, namespace) = (pod_name(application), &application.namespace);
    let reason = ["Created", "Started", "Killing", "Pulled"][random.usize(..4)];
    let container = application.spec["containers"][0]["name"].as_str().unwrap_or_default();
    let uid = TemplateSlot::OwnerUid.placeholder();
    let mut event = json!({
        "involvedObject": { "kind": "Pod", "namespace": namespace, "name": pod, "uid": uid },
        "reason": reason,
        "message": format!("{reason} container {container}"),
        "source": { "component": "kubelet", "host": node_name() },
        "firstTimestamp": TemplateSlot::Created.placeholder(),
        "lastTimestamp": TemplateSlot::Started.placeholder(),
        "count": 1,
        "type": "Normal",
    });
    let managers = vec![entry("kubelet", "v1", TemplateSlot::Started, &event)];
    (event["apiVersion"], event["kind"]) = ("v1".into(), "Event".into());
    let name = format!("{pod}.{}", TemplateSlot::EventSuffix.placeholder());
    identify(&mut event, namespace, &name, managers);
    event
}

/// Adds the metadata that the API server assigns.
fn identify(object: &mut Value, namespace: &str, name: &str, managers: Vec<Value>) {
    let metadata = &mut object["metadata"];
    (metadata["namespace"], metadata["name"]) = (namespace.into(), name.into());
    metadata["uid"] = TemplateSlot::Uid.placeholder().into();
    metadata["creationTimestamp"] = TemplateSlot::Created.placeholder().into();
    metadata["managedFields"] = managers.into();
}

/// Adds what the default admission plugins add: tolerations, a priority and the token volume.
fn admit(spec: &mut Value) {
    let name = format!("kube-api-access-{}", TemplateSlot::TokenSuffix.placeholder());
    let namespace = json!({ "apiVersion": "v1", "fieldPath": "metadata.namespace" });
    let items = json!([{ "key": "ca.crt", "path": "ca.crt" }]);
    let sources = json!([
        { "serviceAccountToken": { "expirationSeconds": 3607, "path": "token" } },
        { "configMap": { "name": "kube-root-ca.crt", "items": items } },
        { "downwardAPI": { "items": [{ "path": "namespace", "fieldRef": namespace }] } },
    ]);
    let volume = json!({ "name": name, "projected": { "sources": sources, "defaultMode": 420 } });
    push(&mut spec["volumes"], volume);

    for [list, _] in CONTAINER_LISTS {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let mount = json!({ "name": name, "readOnly": true, "mountPath": TOKEN_PATH });
            push(&mut container["volumeMounts"], mount);
        }
    }

    let toleration = |taint| {
        let key = format!("node.kubernetes.io/{taint}");
        json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300 })
    };
    spec["tolerations"] = json!([toleration("not-ready"), toleration("unreachable")]);
    spec["priority"] = 0.into();
    spec["preemptionPolicy"] = "PreemptLowerPriority".into();
}

fn status(application: &Application, spec: &Value, stage: PodStage) -> Value {
    let condition = |kind: &str, time: TemplateSlot| {
        let time = time.placeholder();
        json!({ "type": kind, "status": "True", "lastProbeTime": null, "lastTransitionTime": time })
    };

    let readiness = |kind| {
        let mut condition = condition(kind, TemplateSlot::Changed);
        if stage != PodStage::Ready {
            let name = spec["containers"][0]["name"].as_str().unwrap_or_default();
            condition["status"] = "False".into();
            condition["reason"] = "ContainersNotReady".into();
            condition["message"] = format!("containers with unready status: [{name}]").into();
        }
        condition
    };

    let host = TemplateSlot::HostIp.placeholder();
    let address = TemplateSlot::PodIp.placeholder();
    let mut status = json!({
        "phase": "Pending",
        "conditions": [
            condition("PodReadyToStartContainers", TemplateSlot::Started),
            condition("Initialized", TemplateSlot::Initialized),
            readiness("Ready"),
            readiness("ContainersReady"),
            condition("PodScheduled", TemplateSlot::Created),
        ],
        "hostIP": host,
        "hostIPs": [{ "ip": host }],
        "startTime": TemplateSlot::Initialized.placeholder(),
        "qosClass": "Burstable",
    });
    if stage != PodStage::Creating {
        status["phase"] = "Running".into();
        status["podIPs"] = json!([{ "ip": address }]);
        status["podIP"] = address.into();
    }

    let mut digests = application.seed..;
    for [list, statuses] in CONTAINER_LISTS {
        let Some(containers) = spec[list].as_array() else { continue };
        let one = |(container, digest)| container_status(container, digest, stage);
        status[statuses] = containers.iter().zip(&mut digests).map(one).collect();
    }
    status
}

fn container_status(container: &Value, digest: u64, stage: PodStage) -> Value {
    let mut status = json!({
        "name": container["name"],
        "image": container["image"],
        "state": { "waiting": { "reason": "ContainerCreating" } },
        "ready": stage == PodStage::Ready,
        "started": stage != PodStage::Creating,
        "restartCount": PLACEHOLDER_RESTARTS,
        "volumeMounts": container["volumeMounts"],
    });

    if stage != PodStage::Creating {
        let image = container["image"].as_str().unwrap_or_default();
        let repository = image.split(':').next().unwrap_or_default();
        let id = TemplateSlot::ContainerId.placeholder();
        let started = TemplateSlot::Started.placeholder();
        status["state"] = json!({ "running": { "startedAt": started } });
        status["imageID"] = format!("{repository}@sha256:{}", digits(digest, 64)).into();
        status["containerID"] = format!("containerd://{id}").into();
        status["resources"] = container["resources"].clone();
        status["allocatedResources"] = container["resources"]["requests"].clone();
    }
    status
}

fn pod_name(application: &Application) -> String {
    format!("{}-{}", application.replica_set, TemplateSlot::NameSuffix.placeholder())
}

fn node_name() -> String {
    format!("ip-{}.ec2.internal", TemplateSlot::NodeName.placeholder())
}

fn push(list: &mut Value, item: Value) {
    list.as_array_mut().expect("every application has volumes and mounts").push(item);
}

fn node(value: &Value) -> YamlNode {
    match value {
        Value::Null => YamlNode::Null,
        Value::Bool(value) => YamlNode::Bool(*value),
        Value::Number(number) => YamlNode::Number(number.to_string()),
        Value::String(text) => YamlNode::Text(text.clone()),
        Value::Array(items) => YamlNode::List(items.iter().map(node).collect()),
        Value::Object(fields) => {
            YamlNode::Map(fields.iter().map(|(name, field)| (name.clone(), node(field))).collect())
        }
    }
}
