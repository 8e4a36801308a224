//! Checks that the memory of a start does not grow with the length of the log.

use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::Member;
use quoin_tests::programs;
use quoin_tests::server::{READY, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

const VALUE_BYTES: usize = 1 << 20;
/// Enough to fill two WAL segments.
const WRITES: usize = 128;

/// etcd's database is replaced by its first version, so the takeover both checks the whole log and
/// applies it. A start that held the entries, or the values that they write, would need more memory
/// than the log has bytes.
#[test]
fn takeover_needs_less_memory_than_the_log() {
    let dir = TempDir::new("startup-memory");
    let mut member = Member::single_member(dir.path(), "long");
    let database = member.data_dir.join("member/snap/db");
    let first_database = dir.join("first.db");
    let value = vec![b'v'; VALUE_BYTES];

    let etcd = member.launch(&programs::reference_etcd(), dir.path());
    let start_etcd = || Server::start(&etcd).unwrap_or_else(|error| panic!("{error}"));
    start_etcd().terminate(START_TIMEOUT).unwrap();
    std::fs::copy(&database, &first_database).unwrap();

    let mut server = start_etcd();
    let client = BlockingClient::new(&member.client_url);
    for number in 0..WRITES {
        client.put(&format!("key/{number}"), &value).unwrap();
    }
    drop(client);
    server.terminate(START_TIMEOUT).unwrap();
    std::fs::copy(&first_database, &database).unwrap();

    member.settings.push(("memory-budget-bytes", (1 << 20).to_string()));
    let server = Server::spawn(&member.launch(&programs::subject_etcd(), dir.path()));
    let peak_bytes = server.peak_memory_during(|| {
        wait::until("quoin is ready", || server.log_text().contains(READY));
    });
    let log_bytes = (WRITES * VALUE_BYTES) as u64;
    assert!(peak_bytes < log_bytes * 3 / 4, "the start used {} MiB", peak_bytes >> 20);

    let client = BlockingClient::new(&member.client_url);
    for number in [0, WRITES / 2, WRITES - 1] {
        assert!(client.get(&format!("key/{number}")).unwrap().as_ref() == Some(&value), "{number}");
    }
}
