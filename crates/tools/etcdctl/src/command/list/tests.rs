//! Tests the output of `ls` and `tree`, and the number of keys that they read.

use crate::command::fake::FakeStore;

use super::*;

fn store(keys: &[&str]) -> FakeStore {
    let store = FakeStore::default();
    keys.iter().for_each(|key| store.put(key, "value"));
    store
}

/// Collects all entries of a listing.
async fn entries(store: &FakeStore, directory: &str, depth: usize) -> Vec<Entry> {
    let mut listing = Listing::new(store, directory.as_bytes(), b"/".to_vec(), depth, 0);
    let mut all = Vec::new();
    loop {
        let page = listing.next().await.unwrap();
        if page.is_empty() {
            return all;
        }
        all.extend(page);
    }
}

async fn lines(store: &FakeStore, directory: &str, depth: usize) -> String {
    let entries = entries(store, directory, depth).await;
    let lines: Vec<Vec<u8>> = entries.iter().map(|entry| entry.line(false)).collect();
    String::from_utf8(lines.concat()).unwrap()
}

const KEYS: &[&str] =
    &["/a", "/a/b", "/a/c/d", "/a/c/e", "/a!", "/b/", "/b/x", "//", "top", "top/x", "/a/c\u{ff}"];

#[tokio::test]
async fn depth_one_lists_direct_children() {
    let store = store(KEYS);
    assert_eq!(lines(&store, "", 1).await, "//\n/a\n/a!\n/a/\n/b/\ntop\ntop/\n");
    assert_eq!(lines(&store, "/", 1).await, "//\n/a\n/a!\n/a/\n/b/\n");
    assert_eq!(lines(&store, "/a", 1).await, "/a/b\n/a/c/\n/a/c\u{ff}\n");
    assert_eq!(lines(&store, "/a/", 1).await, "/a/b\n/a/c/\n/a/c\u{ff}\n");
    assert_eq!(lines(&store, "/b", 1).await, "/b/\n/b/x\n");
    assert_eq!(lines(&store, "/a/b", 1).await, "/a/b\n", "a plain key is listed as itself");
    assert_eq!(lines(&store, "/a/b/", 1).await, "");
    assert_eq!(lines(&store, "/none", 1).await, "");
}

#[tokio::test]
async fn greater_depth_expands_directories() {
    let store = store(KEYS);
    assert_eq!(lines(&store, "/a", 2).await, "/a/b\n/a/c/d\n/a/c/e\n/a/c\u{ff}\n");
    let all = entries(&store, "", usize::MAX).await;
    assert_eq!(all.len(), KEYS.len());
    assert!(all.iter().all(|entry| !entry.is_directory));
}

/// For random keys and depths, the listing equals one computed from a full scan.
#[tokio::test]
async fn skipping_misses_no_entry() {
    let seed = fastrand::u64(..);
    let mut random = fastrand::Rng::with_seed(seed);
    for _ in 0..200 {
        let store = FakeStore::default();
        for _ in 0..random.usize(..80) {
            let letters = ["/", "/", "a", "b", "\u{7f}", "0"];
            let length = random.usize(1..8);
            let key: String = (0..length).map(|_| random.choice(letters).unwrap()).collect();
            store.put(&key, "");
        }
        let depth = random.usize(1..4);
        let paths = PathSplitter { prefix_len: 0, separator: b"/".to_vec(), depth };
        let mut expected: Vec<Entry> =
            store.at(store.revision()).keys().map(|key| paths.entry(key)).collect();
        expected.dedup();
        assert_eq!(entries(&store, "", depth).await, expected, "seed {seed}, depth {depth}");
    }
}

/// Other clients write between the pages.
#[tokio::test]
async fn listing_ignores_concurrent_writes() {
    let seed = fastrand::u64(..);
    let mut random = fastrand::Rng::with_seed(seed);
    for _ in 0..200 {
        let store = FakeStore::default();
        let key = |random: &mut fastrand::Rng| {
            format!("{}/{}", random.usize(..20), random.usize(..4)).repeat(random.usize(1..3))
        };
        for _ in 0..random.usize(..80) {
            store.put(&key(&mut random), "");
        }
        let (depth, revision) = (random.usize(1..4), store.revision());
        let mut listing = Listing::new(&store, b"", b"/".to_vec(), depth, 0);
        let mut found = Vec::new();
        loop {
            let page = listing.next().await.unwrap();
            if page.is_empty() {
                break;
            }
            found.extend(page);
            for _ in 0..random.usize(..20) {
                let key = key(&mut random);
                if random.bool() { store.put(&key, "") } else { store.delete(&key) }
            }
        }
        let mut expected: Vec<Entry> =
            store.at(revision).keys().map(|key| listing.paths.entry(key)).collect();
        expected.dedup();
        assert_eq!(found, expected, "seed {seed}, depth {depth}");
    }
}

/// A server counts a range at a past revision key by key. With unbounded ranges, each page would
/// cost a full scan as soon as another client writes.
#[tokio::test]
async fn reads_at_past_revisions_use_short_ranges() {
    let keys: Vec<String> = (0..2000).map(|i| format!("/r/{}/{i:04}", i / 500)).collect();
    let store = store(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    let revision = store.revision();
    store.put("/z", "");
    let mut listing = Listing::new(&store, b"/r", b"/".to_vec(), 1, revision);
    let mut count = 0;
    while let page @ [_, ..] = &listing.next().await.unwrap()[..] {
        count += page.len();
    }
    assert_eq!(count, 4);
    assert!(store.counted_in_past.get() <= 32, "{}", store.counted_in_past.get());
}

/// A directory with many keys costs no more than one with a single key.
#[tokio::test]
async fn unlisted_directory_contents_are_skipped() {
    let keys: Vec<String> = (0..2000).map(|i| format!("/r/{}/{i:04}", i / 500)).collect();
    let store = store(&keys.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(lines(&store, "/r", 1).await, "/r/0/\n/r/1/\n/r/2/\n/r/3/\n");
    assert!(store.requests.get() <= 5, "{}", store.requests.get());
    assert!(store.keys_sent.get() <= 16, "{}", store.keys_sent.get());

    store.requests.set(0);
    assert_eq!(entries(&store, "/r/1", 1).await.len(), 500);
    assert!(store.requests.get() <= 6, "pages grow among plain keys: {}", store.requests.get());
}

#[tokio::test]
async fn all_pages_use_the_same_revision() {
    let store = store(&["a", "b", "c", "d", "e", "f"]);
    let mut listing = Listing::new(&store, b"", b"/".to_vec(), 1, 0);
    assert_eq!(listing.next().await.unwrap().len(), 4);
    store.delete("e");
    store.put("g", "");
    assert_eq!(listing.next().await.unwrap().len(), 2, "e and f");

    let mut listing = Listing::new(&store, b"", b"/".to_vec(), 1, 7);
    listing.next().await.unwrap();
    store.compact(8);
    let gone = "etcdserver: mvcc: required revision has been compacted: revision 7 is gone; run \
                the command again, or specify a newer revision";
    assert_eq!(listing.next().await, Err(Exit::failure(gone)));
}

#[test]
fn tree_prints_each_directory_once() {
    let paths = PathSplitter { prefix_len: 3, separator: b"/".to_vec(), depth: TREE_DEPTH_MAX };
    let (mut before, mut text) = (Bytes::new(), Vec::new());
    for path in ["/r/", "/r/a", "/r/a/b/c", "/r/a/b/d", "/r/a/e/", "/r/a/e/f", "/r/b/c/"] {
        let entry = Entry { path: path.into(), is_directory: false };
        text.extend(Branch { paths: &paths, before: &before, entry: &entry }.line(false));
        before = entry.path;
    }
    let expected = "/r/\n  a\n  a/\n    b/\n      c\n      d\n    e/\n      f\n  b/\n    c/\n";
    assert_eq!(String::from_utf8(text).unwrap(), expected);
}

#[test]
fn name_is_the_last_segment() {
    let paths = PathSplitter { prefix_len: 0, separator: b"::".to_vec(), depth: 1 };
    let entry = |path: &'static str| Entry { path: path.into(), is_directory: false };
    assert_eq!(paths.name(&entry("a::b:c")), b"b:c");
    assert_eq!(paths.name(&entry("a::b::")), b"b");
    assert_eq!(paths.name(&entry("a")), b"a");
    assert_eq!(paths.name(&entry("::")), b"");
}

#[test]
fn glob_patterns_match_names() {
    for (name, pattern, expected) in [
        ("web-1", "web-*", true),
        ("web-1", "web", false),
        ("web-1", "*-?", true),
        ("web-10", "*-?", false),
        ("a-b-c", "*-c", true),
        ("", "*", true),
        ("", "", true),
        ("a", "", false),
        ("abcabd", "*ab?", true),
    ] {
        let found = glob_matches(name.as_bytes(), pattern.as_bytes());
        assert_eq!(found, expected, "{name} {pattern}");
    }
}
