//! Runs members on small file systems until they are full. They must keep running, and accept
//! writes again without an operator once there is space.

mod cycles;
mod growth;
mod kernel;
mod learners;
mod minority;
mod sizing;

use quoin_tests::blocking::{BlockingClient, NO_SPACE};
use quoin_tests::cluster::Cluster;
use quoin_tests::rng::Rng;
use quoin_tests::small_disk::{MIB, SmallDisk};
use quoin_tests::{programs, wait};

const DISK_BYTES: u64 = 100 * MIB;
const VALUE_BYTES: usize = 1 << 20;
/// More values than the disk holds.
const PUTS_MAX: usize = 200;

/// A single member whose data directory is on a file system of its own.
struct SmallMember {
    cluster: Cluster,
    client: BlockingClient,
    disk: SmallDisk,
}

impl SmallMember {
    fn start(disk_bytes: u64, settings: &[(&'static str, String)]) -> Self {
        let disk = SmallDisk::new(disk_bytes);
        let mut cluster = Cluster::prepare(&programs::subject_etcd(), 1, "full-disk");
        cluster.members[0].data_dir = disk.path().join("data");
        cluster.members[0].settings = settings.to_vec();
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        let client = BlockingClient::new(&cluster.members[0].client_url);
        Self { cluster, client, disk }
    }

    fn wait_for_alarm(&self, is_raised: bool) {
        let alarms = || self.client.members_without_space().expect("the alarms");
        wait::until_value("the alarm changes", alarms, |it| it.is_empty() != is_raised);
    }
}

/// Keeps `disks` full until a put is rejected during an alarm, and returns the members that raised
/// it. The neighbor takes the space that members give up, and the puts use up their headroom.
pub(crate) fn fill_until_alarm(disks: &[&SmallDisk], client: &BlockingClient) -> Vec<u64> {
    let value = Rng::new(1).bytes(VALUE_BYTES);
    wait::until_ok("NOSPACE rejects a put", || {
        disks.iter().for_each(|disk| disk.fill());
        match (client.put("probe", &value), client.members_without_space()) {
            (Err(error), Ok(raised)) if error.message() == NO_SPACE && !raised.is_empty() => {
                Ok(raised)
            }
            other => Err(format!("{other:?}")),
        }
    })
}

/// Keeps `disk` full, and writes through `writer`, until the member at `url` refuses clients.
pub(crate) fn fill_until_withdrawn(disk: &SmallDisk, url: &str, writer: &BlockingClient) {
    let value = Rng::new(1).bytes(VALUE_BYTES);
    wait::until("the member withdraws", || {
        disk.fill();
        writer.put("probe", &value).expect("a quorum has space");
        quoin_tests::ports::is_refused(url)
    });
}

#[test]
fn member_survives_a_disk_that_another_process_fills() {
    let mut member = SmallMember::start(DISK_BYTES, &[]);
    let client = &member.client;
    client.put("kept", b"value").expect("a put");
    for _ in 0..3 {
        wait::until_ok("writes succeed", || client.put("deleted", b"value"));
        fill_until_alarm(&[&member.disk], client);

        assert_eq!(client.get("kept").expect("a read"), Some(b"value".to_vec()));
        assert_eq!(client.delete_prefix("deleted").expect("a delete"), 1);

        member.disk.free_all();
        member.wait_for_alarm(false);
    }
    wait::until_ok("writes succeed again", || client.put("last", b"value"));
    assert_eq!(member.cluster.server(0).try_exit(), None);
}

#[test]
fn member_that_fills_its_disk_frees_it_by_compaction() {
    let mut member = SmallMember::start(DISK_BYTES, &[]);
    let client = &member.client;
    let value = Rng::new(1).bytes(VALUE_BYTES);
    let rejected = (0..PUTS_MAX).find_map(|_| client.put("key", &value).err());
    assert_eq!(rejected.expect("the disk fills up").message(), NO_SPACE);

    client.compact().expect("a compaction");
    wait::until_ok("writes succeed again", || client.put("small", b"value"));
    assert!(client.get("key").expect("a read") == Some(value), "the value differs");
    assert_eq!(member.cluster.server(0).try_exit(), None);
}

/// The operator stops the member, frees the disk and starts the member, twice.
#[test]
fn alarm_needs_no_free_inode_and_ends_after_a_restart() {
    let mut member = SmallMember::start(DISK_BYTES, &[]);
    for _ in 0..2 {
        let inodes = member.disk.take_inodes();
        fill_until_alarm(&[&member.disk], &member.client);

        member.cluster.kill(0);
        std::fs::remove_dir_all(inodes).expect("the files exist");
        member.disk.free_all();
        member.cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        wait::until_ok("writes succeed again", || member.client.put("key", b"value"));
    }
}

/// The snapshot has the alarm of a member that the restored cluster lacks.
#[test]
fn restored_alarm_of_a_former_member_is_disarmed() {
    let old = SmallMember::start(DISK_BYTES, &[("quota-backend-bytes", MIB.to_string())]);
    old.client.put("large", &vec![0; VALUE_BYTES]).expect_err("the quota is too small");
    old.wait_for_alarm(true);
    let snapshot = old.cluster.dir().join("snapshot.db").display().to_string();
    let ctl = old.cluster.ctl_all();
    ctl.ok(&["snapshot", "save", &snapshot]);

    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 1, "restored-alarm");
    cluster.restore(0, &snapshot, &[]);
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    let client = BlockingClient::new(&cluster.members[0].client_url);
    let former = old.client.status().header.unwrap_or_default().member_id;
    assert_ne!(client.status().header.unwrap_or_default().member_id, former);
    assert_eq!(client.members_without_space().expect("the alarms"), [former]);

    cluster.stop(0);
    cluster.members[0].set("auto-disarm", "true");
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    let client = BlockingClient::new(&cluster.members[0].client_url);
    wait::until_ok("writes succeed", || client.put("key", b"value"));
    assert!(client.members_without_space().expect("the alarms").is_empty());
}
