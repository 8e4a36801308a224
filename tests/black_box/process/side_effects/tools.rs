//! Tests how `etcdctl` commands that write many keys affect limits and leases.

use quoin_tests::programs::subject_etcdctl;
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;

use super::{PATIENCE, run, start};

/// A mirror that copied a rate limit would throttle itself, and one that exited when throttled
/// would leave most keys missing.
#[test]
fn mirror_skips_limits_and_retries_when_throttled() {
    let [(cluster, from, source), (_target, to, target)] = [(), ()].map(|()| start(&[]));
    let puts: String = (0..60).map(|number| format!("put a/{number} v\n")).collect();
    assert_eq!(source.run_with_input(&["txn"], &format!("\n{puts}\n\n")).code, 0);
    run(&source, "limit set prefix a/ --keys=60");
    run(&source, "limit set prefix b/ --keys=1");
    run(&target, "limit set prefix a/ --rate=20");
    let launch = Launch::new(&subject_etcdctl(), cluster.dir(), "mirror");
    let arguments = ["--endpoints", &from, "make-mirror", "--max-txn-ops=25", &to];
    let mut mirror = Server::spawn(&launch.args(&arguments));
    let keys = || run(&target, "get --from-key --keys-only 0").0;
    wait::until("the first copy", || {
        keys().lines().filter(|it| it.starts_with("a/")).count() == 60
    });
    run(&source, "limit remove prefix a/");
    run(&source, "put last v");
    wait::until("the changes", || keys().contains("last"));
    assert_eq!(run(&target, "limit list").0, "prefix a/\trate=20\n");
    mirror.wait_log("limits are not mirrored", PATIENCE).expect("a warning");
}

#[test]
fn deleting_all_keys_warns_about_limits_and_how_to_restore_them() {
    let (mut cluster, _, ctl) = start(&[]);
    run(&ctl, "put a v");
    assert_eq!(run(&ctl, "del --from-key 0"), ("1\n".to_owned(), String::new()));
    run(&ctl, "user add bob --no-password");
    run(&ctl, "limit set user bob --rate=5");
    assert!(run(&ctl, "del --from-key --dry-run 0").1.contains("includes 1 limit"));
    for (arguments, input) in [
        (&["del", "--prefix", ""][..], ""),
        (&["txn"], "\ndel --from-key 0\n\n\n"),
        (&["undo", "--prefix", "--rev=1", "--yes", ""], ""),
    ] {
        let warning = ctl.run_with_input(arguments, input).stderr;
        let remedy = warning.split_once("deleted 1 limit. To restore: etcdctl ");
        let (_, remedy) = remedy.unwrap_or_else(|| panic!("{arguments:?}: {warning}"));
        run(&ctl, &format!("{} --yes", remedy.trim_end()));
        assert_eq!(run(&ctl, "limit list").0, "user bob\trate=5\n");
    }
    cluster.server(0).wait_log("limits were deleted", PATIENCE).expect("a warning");
}

#[test]
fn undo_keeps_keys_on_their_leases_under_a_rate_limit() {
    let (_cluster, _, ctl) = start(&[]);
    let grant = || run(&ctl, "lease grant 600").0.split(' ').nth(1).expect("an ID").to_owned();
    let [revoked, live] = [grant(), grant()];
    for (key, lease) in [("moved", &revoked), ("expired", &revoked), ("deleted", &live)] {
        run(&ctl, &format!("put a/{key} old --lease={lease}"));
    }
    run(&ctl, &format!("put a/moved new --lease={live}"));
    run(&ctl, &format!("lease revoke {revoked}"));
    run(&ctl, "del a/deleted");
    run(&ctl, "limit set prefix a/ --rate=10");
    let (shown, warnings) = run(&ctl, "undo --prefix --rev=4 --yes a/");
    assert_eq!(shown, "+ a/deleted\n~ a/moved\n2 keys restored\n");
    assert!(warnings.contains("skipped 1 key"), "{warnings}");
    run(&ctl, "limit remove prefix a/");
    run(&ctl, &format!("lease revoke {live}"));
    assert_eq!(run(&ctl, "get --prefix a/").0, "");
    run(&ctl, "undo --rev=4 --yes --restore-expired a/expired");
    assert_eq!(run(&ctl, "get --prefix a/").0, "a/expired\nold\n");
}
