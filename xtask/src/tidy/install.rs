//! Checks that `cargo install` provides optimized programs, without building them.

use serde_json::Value;

use super::finding::Finding;

/// The workspace manifest, which defines the profiles.
pub(super) const MANIFEST: &str = "Cargo.toml";

/// The installable packages and their programs.
const PACKAGES: &[(&str, &[&str])] = &[
    ("quoin", &["etcd", "etcdctl", "etcdutl"]),
    ("quoin-server", &["etcd"]),
    ("quoin-ctl", &["etcdctl"]),
    ("quoin-utl", &["etcdutl"]),
    ("quoin-multicall", &["quoin"]),
];

/// The profiles that users install with.
const PROFILES: &[&str] = &["profile.release", "profile.dist"];

/// Reports the programs that `cargo install PACKAGE` would skip. `metadata` is the output of
/// `cargo metadata --no-deps`.
pub(super) fn check_programs(metadata: &Value) -> Vec<Finding> {
    let package = |name| find(&metadata["packages"], |package| package["name"] == name);
    let mut findings = Vec::new();

    for &(name, programs) in PACKAGES {
        for &program in programs {
            let is_program = |it: &Value| it["name"] == program && it["kind"][0] == "bin";
            let target = find(&package(name)["targets"], is_program);
            if target.is_null() || !target["required-features"][0].is_null() {
                let message = format!("must install {program} without a feature");
                findings.push(Finding::new(name, 0, message));
            }
        }
    }
    findings
}

/// Reports optimization levels in the installable profiles, which keep Cargo's default of 3.
pub(super) fn check_profiles(manifest: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut table = "";
    for (index, line) in manifest.lines().enumerate() {
        if let Some(header) = line.strip_prefix('[') {
            table = header;
        }

        let is_installable = PROFILES.iter().any(|profile| table.starts_with(profile));
        if is_installable && !line.starts_with('#') && line.contains("opt-level") {
            let message = "`release` and `dist` must optimize every package: remove opt-level";
            findings.push(Finding::new(MANIFEST, index + 1, message));
        }
    }
    findings
}

/// Returns the first matching element of a JSON array, or null.
fn find(array: &Value, matches: impl Fn(&Value) -> bool) -> &Value {
    array.as_array().into_iter().flatten().find(|it| matches(it)).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn metadata() -> Value {
        let package = |(name, programs): &(&str, &[&str])| {
            let targets = programs.iter().map(|name| json!({"name": name, "kind": ["bin"]}));
            let targets: Value = targets.collect();
            json!({"name": name, "targets": targets})
        };
        json!({"packages": Value::from_iter(PACKAGES.iter().map(package))})
    }

    #[test]
    fn missing_or_gated_program_is_reported() {
        let mut metadata = metadata();
        assert_eq!(check_programs(&metadata), []);

        metadata["packages"][0]["targets"][1]["required-features"] = json!(["programs"]);
        metadata["packages"][1]["targets"][0]["kind"] = json!(["lib"]);
        let expected = [
            Finding::new("quoin", 0, "must install etcdctl without a feature"),
            Finding::new("quoin-server", 0, "must install etcd without a feature"),
        ];
        assert_eq!(check_programs(&metadata), expected);
    }

    #[test]
    fn only_development_profiles_may_set_a_level() {
        let manifest = "[profile.release]\nopt-level = 0\n[profile.dev]\nopt-level = 1\n\
            [profile.dist.package]\n# opt-level\nbytes.opt-level = 1\n";
        let lines: Vec<usize> = check_profiles(manifest).iter().map(|it| it.line).collect();
        assert_eq!(lines, [2, 7]);
    }
}
