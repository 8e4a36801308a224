//! Checks that flag parsing matches etcdctl 3.7.1.

use super::*;

static FLAGS: &[Flag] = &[
    Flag::bool("hex", ""),
    Flag::int("limit", ""),
    Flag::text("write-out", "").letter('w').with_default("simple"),
    Flag::duration("timeout", "5s", ""),
    Flag::list("endpoints", "127.0.0.1:2379", ""),
    Flag::bool("help", "").letter('h'),
];

fn parse_words(line: &str) -> Result<ParsedArgs, FlagError> {
    let arguments = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    parse(FLAGS.iter().collect(), arguments)
}

/// Parses `line`, then checks the positional arguments and the value of the flag `name`.
#[track_caller]
fn check(line: &str, others: &[&str], name: &str, expected: &str) {
    let ParsedArgs { flags: values, arguments, .. } = parse_words(line).unwrap();
    assert_eq!(arguments, others.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>());
    assert_eq!(values.value(name).to_string(), expected);
}

#[test]
fn flags_may_appear_anywhere() {
    check("a --limit 3 b", &["a", "b"], "limit", "3");
    check("a b --limit=3", &["a", "b"], "limit", "3");
    check("a -- --limit=3", &["a", "--limit=3"], "limit", "0");
    check("a - b", &["a", "-", "b"], "hex", "false");
    for (line, dash) in [("a --hex -- b", Some(1)), ("--", Some(0)), ("a", None)] {
        assert_eq!(parse_words(line).unwrap().dash, dash, "{line}");
    }
}

#[test]
fn shorthand_flags_are_parsed() {
    check("-w json", &[], "write-out", "json");
    check("-w=json", &[], "write-out", "json");
    check("-wjson", &[], "write-out", "json");
    check("-w=", &[], "write-out", "=");
    check("-hw json", &[], "write-out", "json");
    check("-h a", &["a"], "help", "true");
}

#[test]
fn boolean_flags_do_not_consume_the_next_argument() {
    check("--hex a", &["a"], "hex", "true");
    check("--hex=f a", &["a"], "hex", "false");
    check("--hex false", &["false"], "hex", "true");
}

#[test]
fn last_value_wins_and_lists_accumulate() {
    check("--limit 1 --limit 2", &[], "limit", "2");
    check("--timeout 1m30s", &[], "timeout", "1m30s");
    check("a", &["a"], "timeout", "5s");
    check("a", &["a"], "endpoints", "[127.0.0.1:2379]");
    check("--endpoints a,b --endpoints c", &[], "endpoints", "[a,b,c]");
    check("--endpoints=", &[], "endpoints", "[]");
}

#[test]
fn error_messages_match_etcdctl() {
    let int = "strconv.ParseInt: parsing";
    let bool = "strconv.ParseBool: parsing";
    for (line, expected) in [
        ("--x", "unknown flag: --x".to_owned()),
        ("--x=1", "unknown flag: --x".to_owned()),
        ("-x", "unknown shorthand flag: 'x' in -x".to_owned()),
        ("-xw", "unknown shorthand flag: 'x' in -xw".to_owned()),
        ("-hx", "unknown shorthand flag: 'x' in -x".to_owned()),
        ("-endpoints=a", "unknown shorthand flag: 'e' in -endpoints=a".to_owned()),
        ("--=x", "bad flag syntax: --=x".to_owned()),
        ("---x", "bad flag syntax: ---x".to_owned()),
        ("--limit", "flag needs an argument: --limit".to_owned()),
        ("-w", "flag needs an argument: 'w' in -w".to_owned()),
        ("-hw", "flag needs an argument: 'w' in -w".to_owned()),
        (
            "--limit=x",
            format!("invalid argument \"x\" for \"--limit\" flag: {int} \"x\": invalid syntax"),
        ),
        (
            "--hex=",
            format!("invalid argument \"\" for \"--hex\" flag: {bool} \"\": invalid syntax"),
        ),
        (
            "-h=maybe",
            format!(
                "invalid argument \"maybe\" for \"-h, --help\" flag: {bool} \"maybe\": \
                 invalid syntax"
            ),
        ),
        (
            "--timeout=5",
            "invalid argument \"5\" for \"--timeout\" flag: time: missing unit in duration \"5\""
                .to_owned(),
        ),
    ] {
        assert_eq!(parse_words(line).unwrap_err().to_string(), expected, "{line}");
    }
}

#[test]
fn arguments_need_not_be_utf8() {
    let arguments = vec![b"\xff".to_vec(), b"--".to_vec(), b"-\xfe".to_vec()];
    let others = parse(FLAGS.iter().collect(), arguments).unwrap().arguments;
    assert_eq!(others, [b"\xff".to_vec(), b"-\xfe".to_vec()]);
}
