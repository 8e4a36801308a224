//! Accidents whose effect shows only while they happen. Each has a goal of its own.

use std::time::Duration;

use quoin_tests::http::{Connection, Request};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::managed::Goal;

use super::site::Site;

const SLOW_SYNC: Duration = Duration::from_millis(1600);
const SLOW_WRITES: usize = 4;

/// A lease outlives either wait, but not both.
const LEASE_TTL_S: &str = "24";
const BEFORE_OUTAGE: Duration = Duration::from_secs(13);
const AFTER_OUTAGE: Duration = Duration::from_secs(19);

/// The first member must stay ready while it acknowledges slow writes.
pub(super) fn probe_slow_disks(site: &mut Site) -> Goal {
    let running: Vec<usize> = site.everyone().filter(|at| site.cluster.is_running(*at)).collect();
    let slow = |at| HungDisk::under(site.cluster.server(at).pid(), SLOW_SYNC);
    let _disks: Vec<HungDisk> = running.into_iter().map(slow).collect();

    let mut contradictions = 0;
    for _ in 0..SLOW_WRITES {
        let has_written = site.ctl(0, &["put", "key", "value", "--command-timeout=10s"]).is_ok();
        let url = &site.cluster.members[0].client_url;
        let response = Connection::new(url).send(&Request::new("GET", "/readyz"));
        let is_ready = response.is_ok_and(|it| it.head.status == 200);
        contradictions += usize::from(has_written && !is_ready);
    }

    let is_steady = contradictions < SLOW_WRITES / 2;
    if is_steady { Ok(()) } else { Err("/readyz fails while writes succeed".to_owned()) }
}

/// A lease must last until the renewal after the one that an outage has prevented.
pub(super) fn miss_renewal(site: &mut Site) -> Goal {
    let granted = site.insist(0, &["lease", "grant", LEASE_TTL_S])?;
    let lease = granted.split(' ').nth(1).ok_or("`lease grant` prints no ID")?;
    std::thread::sleep(BEFORE_OUTAGE);

    site.cut_power(|_| ());
    site.wait_for_writes(0)?;
    std::thread::sleep(AFTER_OUTAGE);
    site.ctl(0, &["lease", "keep-alive", "--once", lease]).map(drop)
}

/// A renewal must not wait for a large response on the same connection.
pub(super) fn share_slow_link(site: &mut Site, at: usize) -> Goal {
    let failure = site.user.run(&format!("share {at}"));
    if failure.trim().is_empty() { Ok(()) } else { Err(failure) }
}

/// Some member must save a snapshot, after one more write through the member that lost its files.
pub(super) fn rescue(site: &Site, victim: usize) -> Goal {
    site.ctl(victim, &["put", "key", "value"]).ok();
    let file = site.cluster.dir().join("rescued.db").display().to_string();
    let is_saved = site.everyone().any(|at| site.ctl(at, &["snapshot", "save", &file]).is_ok());
    if is_saved { Ok(()) } else { Err("no member saves a snapshot".to_owned()) }
}
