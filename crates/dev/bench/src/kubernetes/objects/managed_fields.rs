//! Derives `metadata.managedFields`, which makes up about 40% of a stored pod.

use serde_json::{Map, Value, json};

use super::template::TemplateSlot;

/// The fields that identify the items of a list, in order of preference.
const LIST_KEYS: [&str; 6] = ["mountPath", "containerPort", "uid", "name", "type", "ip"];
/// Fields that server-side apply treats as one value.
const ATOMIC: [&str; 8] = [
    "configMapKeyRef",
    "containerStatuses",
    "fieldRef",
    "hostIPs",
    "initContainerStatuses",
    "involvedObject",
    "nodeSelector",
    "secretKeyRef",
];

/// Returns the entry which records that `manager` wrote the fields of `owned` at `time`.
pub(super) fn entry(manager: &str, version: &str, time: TemplateSlot, owned: &Value) -> Value {
    json!({
        "manager": manager,
        "operation": "Update",
        "apiVersion": version,
        "time": time.placeholder(),
        "fieldsType": "FieldsV1",
        "fieldsV1": field_set(owned, 0),
        "subresource": if owned.get("status").is_some() { "status" } else { "" },
    })
}

/// Converts a value to the `FieldsV1` form.
fn field_set(value: &Value, depth: usize) -> Value {
    let mut set = Map::new();
    for (name, field) in value.as_object().into_iter().flatten() {
        let is_atomic = ATOMIC.contains(&name.as_str());
        let inner = if is_atomic { json!({}) } else { field_set(field, depth + 1) };
        set.insert(format!("f:{name}"), inner);
    }
    for item in value.as_array().into_iter().flatten() {
        if let Some(key) = LIST_KEYS.iter().find(|key| item.get(key).is_some()) {
            set.insert(format!("k:{{\"{key}\":{}}}", item[key]), field_set(item, depth + 1));
        }
    }
    if depth > 1 && !set.is_empty() {
        set.insert(".".to_owned(), json!({}));
    }
    Value::Object(set)
}
