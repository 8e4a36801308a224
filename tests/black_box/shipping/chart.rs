//! Checks the Helm chart against a real Kubernetes API server, without running its pods.

pub(crate) mod script;

#[test]
fn chart_passes_lint_and_the_restricted_pod_security_level() {
    script::run("admission");
}

#[test]
fn scheduler_spreads_members_and_the_witness() {
    script::run("placement");
}

#[test]
fn released_chart_upgrades_and_volumes_grow() {
    script::run("upgrades");
}
