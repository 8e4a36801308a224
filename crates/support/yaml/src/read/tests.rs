//! Compares the YAML reader with etcd's.
//!
//! etcd follows YAML 1.1, so `8_589_934_592` is a number, `010` is 8 and `<<: *base` merges. A file
//! that starts with a byte order mark must not be read as empty, or the member would start with the
//! default data directory and ports.
//!
//! `cases.txt` holds the output of `YAMLToJSON` from sigs.k8s.io/yaml 1.6.0, which etcd 3.7.1 uses.
//! Each case is a document as a JSON string, followed by a line with `=` and the JSON, or with `!`
//! and the error.

use super::*;
use crate::DEPTH_MAX;

const CASES: &str = include_str!("cases.txt");

/// Documents that etcd accepts, and that are an error here or have a value of another type.
const EXOTIC: &str = include_str!("exotic.txt");

#[test]
fn documents_mean_the_same_as_in_etcd_unless_they_are_listed() {
    let lines: Vec<&str> = CASES.lines().collect();
    assert!(lines.len() > 800, "only {} lines", lines.len());

    let mut different = String::new();
    for [document, expected] in lines.as_chunks().0 {
        let text: String = serde_json::from_str(document).expect("a document is a JSON string");
        let found = read(text.as_bytes()).map(|file| file.root);
        let Some(expected) = expected.strip_prefix("  = ") else { continue };
        let expected = YamlNode::from_json(expected.as_bytes()).unwrap();

        match found {
            Ok(found) if found == expected => {}
            Ok(found) => different += &format!("{document}\n  = {}\n", found.to_json()),
            Err(error) => different += &format!("{document}\n  ! {error}\n"),
        }
    }
    assert!(different == EXOTIC, "exotic.txt should be:\n{different}");
}

#[test]
fn malformed_documents_are_rejected_at_their_line() {
    for (document, line, problem) in [
        (&b"a: 1\n\xef\xbb\xbfb: 2\n"[..], 2, "BOM"),
        (b"a: 1\nb: caf\xe9\n", 2, "UTF-8"),
        (b"\xef\xbb\xbfa: 1\nb: caf\xe9\n", 2, "UTF-8"),
        (b"\xff\xfea\0:\0 \0\x00\xd8", 1, "UTF-8"),
        (b"a\0: \0b\0", 1, ""),
        (b"a: 1\nb: \"x\\", 2, ""),
        (b"a: 1\nb: !secret", 2, "quote a value"),
        (b"a: 1\nb: *secret", 2, "anchor"),
        (b"a: 1\nb: .inf", 2, "not finite"),
        (b"a: 1\n<<: 1", 2, "needs a mapping"),
        (b"a: &x [*x]", 1, ""),
        (b"a: b\n\tc: 1\n", 1, "indent line 2 with spaces"),
        (b"a:\n\tb: 1\n", 2, "indent line 2 with spaces"),
        (b"a:\xc2\xa01\nb: 2\n", 2, "no-break space on line 1"),
        (b"```yaml\na: 1\n```\n", 1, "Markdown fence"),
    ] {
        let error = read(document).unwrap_err();
        assert!(error.line == line && error.problem.contains(problem), "{document:?}: {error}");
        assert!(!error.problem.contains("secret"), "{error}");
    }
}

#[test]
fn hashes_and_last_lines_keep_their_text() {
    for (document, expected) in [
        ("\u{feff}{\u{e4}: 1, k: 123e4567}", "123e4567"),
        ("k: |\n  x\n  #a", "x\n#a"),
        ("k: |\n  x#a\n#a", "x#a\n"),
    ] {
        let root = read(document.as_bytes()).unwrap().root;
        let YamlNode::Map(fields) = root else { panic!("{document}") };
        assert_eq!(fields["k"], YamlNode::Text(expected.to_owned()));
    }
}

#[test]
fn byte_order_mark_selects_the_encoding() {
    let units: Vec<u16> = "a: \u{e9}\r\n".encode_utf16().collect();
    let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
    let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
    for bytes in [
        [b"\xef\xbb\xbf".as_slice(), "a: \u{e9}\r\n".as_bytes()].concat(),
        [b"\xff\xfe".as_slice(), &little].concat(),
        [b"\xfe\xff".as_slice(), &big].concat(),
    ] {
        let file = read(&bytes).expect("the encoding is known");
        assert_eq!(file.root.to_json(), "{\"a\":\"\u{e9}\"}", "{bytes:?}");
    }
}

#[test]
fn only_the_first_document_is_read_and_others_are_reported() {
    for (document, ignored_line) in [
        ("a: 1\n", None),
        ("a: 1\n...\n", None),
        ("a: 1\n---\n", None),
        ("a: 1\n---\nb: 2\n", Some(3)),
        ("---\n---\na: 1\n", Some(3)),
        ("a: 1\n---\n{[", Some(3)),
        ("", None),
    ] {
        let file = read(document.as_bytes()).expect("the first document is well-formed");
        assert_eq!(file.ignored_line, ignored_line, "{document:?}");
    }
}

#[test]
fn nesting_and_alias_expansion_are_bounded() {
    let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    let deepest = read(nested(DEPTH_MAX).as_bytes()).unwrap().root;
    assert_eq!(read(deepest.to_yaml().as_bytes()).unwrap().root, deepest);
    read(nested(DEPTH_MAX + 1).as_bytes()).expect_err("the nesting is too deep");

    let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..10 {
        let alias = format!("*a{}", level - 1);
        text += &format!("a{level}: &a{level} [{}]\n", [alias.as_str(); 10].join(", "));
    }
    read(text.as_bytes()).expect_err("the aliases expand to ten billion values");
}
