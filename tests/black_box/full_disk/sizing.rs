//! Tests the numbers of `docs/guides/disk.md`, which it reads from that page.

use quoin_tests::member_files::allocated_bytes;
use quoin_tests::small_disk::MIB;
use quoin_tests::wait;

use super::SmallMember;

const GUIDE: &str = include_str!("../../../docs/guides/disk.md");

/// Returns the factor or the size in bytes that follows `words` in the guide.
fn documented(words: &str) -> u64 {
    let text = GUIDE.replace('\n', " ");
    let (_, rest) = text.split_once(words).unwrap_or_else(|| panic!("the guide lacks {words:?}"));
    let mut rest = rest.trim_start().split([' ', ',', '.']);
    let number = rest.next().and_then(|word| word.parse::<u64>().ok());
    match (number, rest.next()) {
        (Some(number), Some("times")) => number,
        (Some(number), Some("MB")) => number * 1_000_000,
        (Some(number), Some("MiB")) => number * MIB,
        other => panic!("{other:?} follows {words:?} in the guide"),
    }
}

#[test]
fn reserve_of_an_empty_member_has_the_documented_size() {
    let reserve = documented("`du` does not. It is");
    let member = SmallMember::start(512 * MIB, &[]);
    member.client.put("key", b"value").expect("a put");

    // The two measurements differ by more while the member allocates a file.
    let hidden = || member.disk.used_bytes().saturating_sub(allocated_bytes(member.disk.path()));
    let is_reserve = |bytes: &u64| (reserve..reserve + MIB).contains(bytes);
    wait::until_value("df exceeds du by the reserve", hidden, is_reserve);
}
