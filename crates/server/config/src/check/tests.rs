//! Tests the problems that `--check-config` reports, and the typos that prevent a first start.

use super::*;

fn inputs(args: &[&str], env: &[&str]) -> (Vec<String>, Vec<(String, String)>) {
    let args = ["etcd"].iter().chain(args).map(|arg| (*arg).to_owned()).collect();
    let pairs = env.iter().filter_map(|pair| pair.split_once('='));
    (args, pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// Returns the problems, after asserting that one is an error if startup rejects the input.
#[track_caller]
fn check(args: &[&str], env: &[&str], file: &[u8]) -> Vec<String> {
    let (mut args, env) = inputs(args, env);
    let starts = Config::parse(&args, &env, |_| Ok(file.to_vec())).is_ok();
    args.push("--check-config".to_owned());
    let check = ConfigCheck::if_requested(&args, &env, |_| Ok(file.to_vec()));
    let problems = check.expect("the check is requested").into_problems();
    assert!(starts || problems.iter().any(|it| it.severity == ProblemSeverity::Error));
    problems.iter().map(ToString::to_string).collect()
}

#[track_caller]
fn check_file(file: impl AsRef<[u8]>) -> Vec<String> {
    check(&["--config-file=c"], &[], file.as_ref())
}

fn typos(args: &[&str], env: &[&str], file: &str) -> Vec<String> {
    let (args, env) = inputs(args, env);
    let parsed = Config::parse(&args, &env, |_| Ok(file.into())).expect("it is valid");
    parsed.data_typos.iter().map(ToString::to_string).collect()
}

#[test]
fn only_the_flag_requests_a_check() {
    let cases: [&[&str]; 4] =
        [&[], &["--check-config=false"], &["--name", "--check-config"], &["--check-config", "-h"]];
    for args in cases {
        let (args, env) = inputs(args, &["ETCD_CHECK_CONFIG=true"]);
        assert!(ConfigCheck::if_requested(&args, &env, |_| Ok(Vec::new())).is_none(), "{args:?}");
    }
}

#[test]
fn every_problem_of_a_file_has_its_line_in_every_encoding() {
    let file = "Name: a\ndatadir: /d\n\nclient-transport-security:\n  cert-fle: c\n  wal-dir: w\n\
        key-file: k\nmax-wals: 1\nmax-wals: 2\ninitial-cluster-token: 1\n\
        corrupt-check-time: 10m\nscrub-interval: 600\nelection-timeout: 7\n\
        listen-peer-urls: http://host:1\npeer-crl-file: x\nlog-level: loud\n---\nname: b\n";
    let expected = [
        r#"c:1: warning: "Name" is read as "name"; write it in lower case"#,
        r#"c:2: error: unknown key "datadir"; did you mean "data-dir"?"#,
        "c:5: error: unknown key \"client-transport-security.cert-fle\"; did you mean \
         \"cert-file\" under \"client-transport-security\"?",
        "c:6: error: unknown key \"client-transport-security.wal-dir\"; did you mean \"wal-dir\", \
         without indentation?",
        "c:7: error: unknown key \"key-file\"; did you mean \"key-file\" under \
         \"client-transport-security\"?",
        r#"c:9: error: "max-wals" is also set on line 8; keep only one"#,
        "c:10: error: initial-cluster-token is a number, but must be a string; put it in \
         quotes",
        "c:11: error: corrupt-check-time is a string, but must be a number of nanoseconds; write \
         600000000000",
        "c:12: error: scrub-interval is 600ns, because a number counts nanoseconds; for 600 \
         seconds, write 600s",
        "c:13: error: --election-timeout[7ms] should be at least as 5 times as \
         --heartbeat-interval[100ms]",
        "c:14: error: expected IP in URL for binding (http://host:1)",
        "c:15: error: \"peer-crl-file\" exists only as a flag, and is ignored in a configuration \
         file",
        r#"c:16: error: unrecognized level: "loud""#,
        "c:18: error: only the first YAML document is read; remove the separator above this line",
    ];
    assert_eq!(check_file(file), expected);
    let windows = format!("\u{feff}{}", file.replace('\n', "\r\n"));
    assert_eq!(check_file(&windows), expected);
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(check_file(utf16), expected);
}

#[test]
fn valid_files_have_no_problems() {
    let merged = "client-transport-security: &tls\n  auto-tls: true\npeer-transport-security:\n  \
                  <<: *tls\n  auto-tls: false\n";
    for file in ["", "name: a\n---\n", r#"{"name": "a", "log-outputs": ["stderr"]}"#, merged] {
        assert_eq!(check_file(file), [""; 0], "{file}");
    }
}

#[test]
fn unreadable_yaml_is_reported_at_its_line() {
    let cases: [(&[u8], &str); 8] = [
        (b"name: a\ndata-dir:/d\nwal-dir: w\n", "c:2: error: invalid YAML"),
        (b"name: a\n\ndata-dir: \"/d\nwal-dir: w\n", "c:3: error: invalid YAML"),
        (b"name: a\n  data-dir: d\n", "c:2: error: invalid YAML"),
        (b"name: a\ndata-dir: caf\xe9\n", "c:2: error: invalid YAML"),
        (b"name: a\n\xef\xbb\xbfdata-dir: d\n", "c:2: error: invalid YAML"),
        (b"name: a\ncors: *all\n", "c:2: error: invalid YAML"),
        (b"# comment\nname=a\n", "c:2: error: expected lines of the form"),
        (b"name: a\npeer-transport-security:\n", "c:2: error: peer-transport-security must have"),
    ];
    for (file, expected) in cases {
        let problems = check_file(file);
        assert!(problems.len() == 1 && problems[0].starts_with(expected), "{problems:?}");
    }
}

#[test]
fn unknown_key_is_shown_without_a_value_that_sticks_to_it() {
    let problems = check_file("discovery-config: {client: {auth: {password:secret}}}").concat();
    assert!(problems.contains("auth.password\"") && !problems.contains("secret"), "{problems}");
}

#[test]
fn invisible_causes_of_syntax_errors_are_named() {
    let spaced = check_file("name:\u{a0}a\ndata-dir: d\n").concat();
    assert!(spaced.ends_with("replace the no-break space on line 1 with a space"), "{spaced}");
    let tabbed = check_file("socket-options:\n\treuse-port: true\n").concat();
    assert!(tabbed.ends_with("indent line 2 with spaces, not tabs"), "{tabbed}");
    let latin = check_file(b"name: caf\xe9\n").concat();
    assert!(latin.ends_with("save the file as UTF-8"), "{latin}");
}

#[test]
fn flags_and_variables_are_checked_without_printing_secrets() {
    let args = ["--discovery-pasword", "secret", "--max-wals=x", "--name=a", "--debug", "secret"];
    let env = ["ETCD_NAME=b", "ETCD_DATADIR=/d", "ETCD_SOME_PASSWORD=secret", "ETCD_PRE_VOTE=2"];
    let expected = [
        "--discovery-pasword: error: unknown flag; did you mean --discovery-password?",
        r#"--max-wals: error: invalid value "x" for flag -max-wals: parse error"#,
        "--debug: warning: debug is obsolete; use log-level",
        "ETCD_NAME: error: --name is also set; keep only one",
        r#"ETCD_PRE_VOTE: error: invalid value "2": parse error"#,
        "ETCD_SOME_PASSWORD: warning: unknown variable",
        "ETCD_DATADIR: error: unknown variable; did you mean ETCD_DATA_DIR?",
        "command line: error: argument 6 is not a flag; name a configuration file with \
         --config-file",
    ];
    assert_eq!(check(&args, &env, b""), expected);
}

#[test]
fn settings_that_the_file_replaces_are_reported() {
    let ignored =
        "warning: ignored, because the configuration file replaces all flags and variables";
    assert_eq!(
        check(&["--name=a"], &["ETCD_CONFIG_FILE=c", "ETCD_DATA_DIR=d"], b""),
        [format!("ETCD_DATA_DIR: {ignored}"), format!("--name: {ignored}")]
    );
}

#[test]
fn typos_of_keys_that_locate_data_are_found() {
    let in_file = |text: &str| typos(&["--config-file=c"], &[], text);
    let cases = [
        (
            "data-dir",
            "datadir data_dir dataDir data-dri dat-dir data-directory data.dir --data-dir",
        ),
        ("data-dir", "ETCD_DATA_DIR data-path"),
        ("wal-dir", "waldir wal_dir wall-dir"),
        ("name", "nmae nam etcd-name"),
    ];
    for (meant, keys) in cases {
        for key in keys.split(' ') {
            let expected = format!("c:2: error: unknown key \"{key}\"; did you mean \"{meant}\"?");
            assert_eq!(in_file(&format!("\n{key}: x\n")), [expected]);
        }
    }
    assert_eq!(in_file("socket-options:\n  data-dir: x\n").len(), 1);
    for text in ["Data-Dir: x", "datadir:", "datadir: x\ndata-dir: d", "nmae: x\ndata-dir: d"] {
        assert_eq!(in_file(text), [""; 0], "{text}");
    }
}

#[test]
fn variables_of_other_programs_are_not_typos() {
    let others =
        ["ETCD_SSL_DIR=x", "ETCD_DATA_DISK=x", "ETCD_NAME=default", "DATADIR=x", "ETCD_WALDIR="];
    assert_eq!(typos(&[], &others, ""), [""; 0]);
    assert_eq!(typos(&["--data-dir=x"], &["ETCD_DATADIR=x"], ""), [""; 0]);
    assert_eq!(typos(&[], &["ETCD_DATADIR=x", "etcd_wal_dir=x", "ETCD_NAEM=x"], "").len(), 3);
}

#[test]
fn values_that_the_loader_never_sees_are_found() {
    let in_file = |text: &str| typos(&["--config-file=c"], &[], text);
    let cases = [
        ("etcd:\n  data-dir: d", "c:2: error: \"data-dir\" is in a block"),
        ("a:\n  members:\n  - x: [y]\n    walDir: w", "c:4: error: \"walDir\" is in a block"),
        ("name: a\n---\ndata-dir: d", "c:3: error: \"data-dir\" is not in the first"),
        ("---\n---\nname: a\nb: c\n\"", "c:3: error: \"name\" is not in the first"),
        ("data-dir: d\ndata-dir:", "c:1: error: \"data-dir\" is set again"),
        ("wal-dir: w\nwal-dir: ''", "c:1: error: \"wal-dir\" is set again"),
    ];
    for (text, expected) in cases {
        let found = in_file(text);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{text}: {found:?}");
        assert!(check_file(text).iter().any(|line| line.contains(" error: ")), "{text}");
    }
    let harmless = [
        "name: default\ndata-dir:\nwal-dir: ~",
        "data-dir:\ndata-dir: d\n---\ndata-dir: e",
        "base: &base\n  data-dir: d\n<<: *base",
        "metadata:\n  name: a\nkeys: [data-dir, d]",
        "name: a\n---\n[!a, b]",
    ];
    for text in harmless {
        assert_eq!(in_file(text), [""; 0], "{text}");
    }
}
