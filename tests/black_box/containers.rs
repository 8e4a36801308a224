//! Runs the containers of the Helm chart and of the Compose files in network namespaces, while a
//! client writes. Needs root. `QUOIN_IMAGE_ROOT` names an unpacked image to run them from.

use crate::chart::script;

#[test]
fn no_write_is_lost_by_scaling_upgrades_lost_volumes_or_a_restore() {
    script::run("lifecycle");
}

#[test]
fn failed_install_founds_on_retry_and_never_again() {
    script::run("founding");
}

#[test]
fn witness_read_replica_and_snapshot_restore_work() {
    script::run("witness");
}

#[test]
fn compose_services_become_healthy_and_keep_their_data() {
    script::run("compose");
}
