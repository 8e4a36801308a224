//! Checks the manifests of the packages that a release publishes.

use serde_json::Value;

use super::finding::Finding;

/// The fields of `cargo metadata` that every published package sets.
const FIELDS: [&str; 4] = ["description", "license", "readme", "rust_version"];

/// Reports missing metadata, dependencies that could resolve to another release, and the name that
/// is not ours. `metadata` is the output of `cargo metadata --no-deps`.
pub(super) fn check(metadata: &Value) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        // `publish = false` appears as an empty list of registries.
        if package["publish"].as_array().is_some_and(Vec::is_empty) {
            continue;
        }

        let name = text(&package["name"]);
        if name == "quoin" {
            let message = "needs `publish = false`: another project owns the name";
            findings.push(Finding::new(name, 0, message));
        }
        for field in FIELDS {
            if package[field].is_null() {
                findings.push(Finding::new(name, 0, format!("has no {field}")));
            }
        }

        let exact = format!("={}", text(&package["version"]));
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let is_ours = dependency["path"].is_string();
            if is_ours && dependency["kind"] != "dev" && dependency["req"] != exact {
                let message = format!("must require {} {exact}", text(&dependency["name"]));
                findings.push(Finding::new(name, 0, message));
            }
        }
    }
    findings
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_published_packages_are_reported() {
        let mut metadata = json!({"packages": [{
            "name": "quoin", "version": "1.0.0",
            "description": "etcd", "license": "Apache-2.0", "rust_version": "1.90",
            "dependencies": [
                {"name": "quoin-api", "path": "api", "req": "^1.0.0"},
                {"name": "quoin-tls", "path": "tls", "req": "=1.0.0"},
                {"name": "quoin-sim", "path": "sim", "req": "*", "kind": "dev"},
                {"name": "bytes", "req": "^1"},
            ],
        }]});
        let expected = [
            "needs `publish = false`: another project owns the name",
            "has no readme",
            "must require quoin-api =1.0.0",
        ];
        assert_eq!(check(&metadata), expected.map(|message| Finding::new("quoin", 0, message)));

        metadata["packages"][0]["publish"] = json!([]);
        assert_eq!(check(&metadata), []);
    }
}
