//! Plants markers in values, a password and a token, and searches every file that the programs
//! write. "Deleted data" in `docs/security.md` lists the places that may keep one.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::Path;

use quoin_tests::blocking::put_all;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::member_files::{contents, store_files};
use quoin_tests::programs::{subject_etcd, subject_etcdutl};
use quoin_tests::restores::{Backup, word_after};
use quoin_tests::rng::Rng;
use quoin_tests::{http, wait};

const VALUE: &str = "marker-of-a-deleted-value";
const PASSWORD: &str = "marker-of-a-password";

const SIMILAR_VALUES: usize = 1500;
/// Several WAL segments hold this many pairs of large values.
const LARGE_VALUES_MAX: usize = 150;

const FRAME_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const DICTIONARY_MAGIC: [u8; 4] = [0x37, 0xa4, 0x30, 0xec];

#[test]
fn only_requested_copies_keep_a_marker() {
    let mut backup = Backup::new("erasure");
    let mut cluster = Cluster::prepare(&subject_etcd(), 2, "erasure");
    let dir = cluster.dir().to_owned();
    let at = |name: &str| dir.join(name).display().to_string();
    backup.url = format!("file://{}", at("backup"));
    cluster.set_all(&[("bcrypt-cost", "4"), ("log-level", "debug")]);
    cluster.members[0].set_all(&[
        ("backup-to", backup.url.as_str()),
        ("backup-log-interval", "100000000"),
        ("audit-log", &at("audit.log")),
    ]);
    cluster.start_all().unwrap();

    let kept_keys = write_values(&cluster.members[0]);
    cluster.grow(&subject_etcd(), "m3", &[("bcrypt-cost", "4")], &[]);
    let revision = cluster.members[0].client().put("last", b"1").unwrap();
    cluster.ctl(0).enable_auth(PASSWORD);
    let token = log_in(&cluster.members[0].client_url);
    let login = format!("root:{PASSWORD}");
    let ctl = cluster.ctl(0).env("ETCDCTL_USER", &login);

    let scratch = format!("--scratch-dir={}", at("scratch"));
    std::fs::create_dir(at("scratch")).unwrap();
    backup.wait_for(revision, 1);
    backup.ok(&["backup", "verify", &scratch]);
    let from = format!("--from={}", backup.url);
    ctl.ok(&["restore", &from, "--at=latest", "--prefix=/deleted/", "--dry-run", &scratch]);
    ctl.ok(&["snapshot", "save", &at("snapshot.db")]);

    // The third member is defragmented offline.
    cluster.stop(2);
    let third = format!("--data-dir={}", cluster.members[2].data_dir.display());
    let utl = Etcdctl::bare(&subject_etcdutl());
    utl.ok(&["export", &third, "--output-dir", &at("export")]);
    utl.ok(&["salvage", &third, "--output", &at("salvaged.db")]);
    cluster.restart(2);

    let store = cluster.members[0].data_dir.join("member/store");
    assert!(!holders(&store, VALUE).is_empty(), "the search reads the store");

    ctl.ok(&["del", "--prefix", "/deleted/"]);
    ctl.ok(&["compaction", &(revision + 1).to_string()]);
    cluster.ctl(2).env("ETCDCTL_USER", &login).until_ok(&["put", "compacted", "1"]);
    cluster.stop(2);
    utl.ok(&["defrag", &third]);
    for position in 0..2 {
        let ctl = cluster.ctl(position).env("ETCDCTL_USER", &login);
        ctl.ok(&["defrag", "--command-timeout=120s"]);
    }

    let copies = ["backup", "export", "salvaged.db", "snapshot.db"];
    assert_eq!(holders(&dir, VALUE), copies.map(str::to_owned).into());
    assert_eq!(holders(&dir, PASSWORD), BTreeSet::new());
    assert_eq!(holders(&dir, &token), BTreeSet::new());

    // Nothing else is lost, and the backup continues.
    (0..2).for_each(|position| cluster.kill(position));
    cluster.start_all().unwrap();
    ctl.until_ok(&["put", "restarted", "1"]);
    let hashes = |position| {
        let ctl = cluster.ctl(position).env("ETCDCTL_USER", &login);
        let count = ctl.until_ok(&["get", "--prefix", "/kept/", "--count-only", "-w", "fields"]);
        assert_eq!(word_after(&count, "\"Count\" : "), kept_keys.to_string());
        ctl.json(&["endpoint", "hashkv", "-w", "json"])[0]["HashKV"]["hash"].clone()
    };
    wait::until("the members agree", || hashes(0) == hashes(1) && hashes(1) == hashes(2));
    assert_eq!(backup.timelines().len(), 1);
}

/// Writes similar values, which train a dictionary, and large random ones, which stay in their WAL
/// segment. Half of each kind have the marker. Returns the number of the others.
fn write_values(member: &Member) -> usize {
    let client = member.client();
    let mut rng = Rng::new(1);
    let filler = "\"apiVersion\":\"v1\",\"kind\":\"Secret\",\"type\":\"Opaque\",".repeat(20);
    let pairs = |number: usize| {
        let secret = format!("{{{filler}\"name\":\"{number}\",\"password\":\"{VALUE}\"}}");
        let public = format!("{{{filler}\"name\":\"{number}\"}}");
        [(format!("/deleted/{number}"), secret.into()), (format!("/kept/{number}"), public.into())]
    };
    for first in (0..SIMILAR_VALUES).step_by(50) {
        client.txn(put_all((first..first + 50).flat_map(pairs))).unwrap();
    }

    let random: Vec<u8> = (0..1_200_000).map(|_| rng.below(256) as u8).collect();
    for number in 1..=LARGE_VALUES_MAX {
        let secret = [VALUE.as_bytes(), &random].concat();
        client.put(&format!("/deleted/large-{number}"), &secret).unwrap();
        client.put(&format!("/kept/large-{number}"), &random).unwrap();
        if !store_files(&member.data_dir, "values-").is_empty() {
            return SIMILAR_VALUES + number;
        }
    }
    panic!("the member has written no value file");
}

/// Returns the random part of a new token.
fn log_in(url: &str) -> String {
    let login = format!(r#"{{"name":"root","password":"{PASSWORD}"}}"#);
    let request = http::Request::new("POST", "/v3/auth/authenticate").header("Host", "etcd");
    let response = http::Connection::new(url).send(&request.body("application/json", &login));
    let json: serde_json::Value = serde_json::from_slice(&response.unwrap().body).unwrap();
    json["token"].as_str().unwrap().split('.').next().unwrap().to_owned()
}

/// Returns the entries of `dir` in or below which a file has `marker`.
fn holders(dir: &Path, marker: &str) -> BTreeSet<String> {
    let mut files = contents(dir);
    files.retain(|_, bytes| holds(bytes, marker.as_bytes()));
    println!("{marker}: {:?}", files.keys());

    let top = |path: &Path| {
        let path = path.strip_prefix(dir).unwrap_or(path);
        path.iter().next().unwrap().to_string_lossy().into_owned()
    };
    files.keys().map(|path| top(path)).collect()
}

/// Searches `bytes`, and each Zstandard frame in them. A dictionary precedes its frames.
fn holds(bytes: &[u8], marker: &[u8]) -> bool {
    let mut dictionary = Vec::new();
    let mut frames = memchr::memmem::find_iter(bytes, &FRAME_MAGIC);
    let in_frame = |start: usize| {
        let mut plain = Vec::new();
        let decoder = zstd::Decoder::with_dictionary(&bytes[start..], &dictionary).unwrap();
        // The magic number can occur by chance.
        decoder.single_frame().read_to_end(&mut plain).ok();

        let is_found = memchr::memmem::find(&plain, marker).is_some();
        if plain.starts_with(&DICTIONARY_MAGIC) {
            dictionary = plain;
        }
        is_found
    };
    memchr::memmem::find(bytes, marker).is_some() || frames.any(in_frame)
}
