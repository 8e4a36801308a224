//! Tests parsing, editing and selecting contexts.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use quoin_cli::exit::Exit;
use quoin_cli::flags::parse;
use quoin_yaml::YamlError;

use super::*;
use crate::globals::FLAGS;

const SAMPLE: &str = "\
# Clusters
current-context: prod # usually
contexts:
  prod:
    endpoints: [https://a:1, https://b:1]
    user: 007
    password: secret
  # For tests
  dev:
    endpoints: c:1
";

fn read(bytes: &[u8]) -> Result<ContextList, YamlError> {
    Ok(ContextList::parse(&syntax::decode(bytes)?)?.0)
}

fn sample() -> ContextList {
    read(SAMPLE.as_bytes()).expect("the sample is valid")
}

fn context(name: &str) -> Context {
    let mut context = Context::new(name.to_owned());
    context.set("endpoints", FieldKind::Endpoints, "[::1]:1").expect("the endpoint is valid");
    context.set("user", FieldKind::Text, "it's #1").expect("the user is valid");
    context
}

#[test]
fn typed_variants_read_alike() {
    assert_eq!(sample().contexts[0].value("user"), Some("007"));
    let variants = [
        format!("\u{feff}{SAMPLE}"),
        SAMPLE.replace('\n', "\r\n"),
        SAMPLE.replace('\n', " \n\t\n\n"),
        SAMPLE.trim_end().to_owned(),
        format!("---\n{SAMPLE}---\n"),
        SAMPLE.replace("current-context", "Current_Context").replace("https", "HTTPS"),
        SAMPLE.replace("user: 007\n    password: secret", "USER: 007:secret"),
    ];
    for bytes in variants.map(String::into_bytes) {
        assert_eq!(read(&bytes), Ok(sample()), "{}", String::from_utf8_lossy(&bytes));
    }
}

#[test]
fn passwords_keep_their_spelling() {
    for password in ["1.10", "1e3", "0x1F", "True", "no", "12e4567", "1_000", "-0", "NULL"] {
        let text = SAMPLE.replace("user: 007", "user: \u{e4}").replace("secret", password);
        assert_eq!(read(text.as_bytes()).unwrap().contexts[0].value("password"), Some(password));

        let flow =
            format!("contexts: {{\u{e4}: {{endpoints: c:1, user: u, password: {password}}}}}");
        assert_eq!(read(flow.as_bytes()).unwrap().contexts[0].value("password"), Some(password));
    }
}

#[test]
fn other_encodings_are_named() {
    let utf16 = format!("\u{feff}{SAMPLE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, line) in [(utf16, 1), (b"# a\n# caf\xe9\n".to_vec(), 2)] {
        assert_eq!(read(&bytes), Err(YamlError::new(line, "save the file as UTF-8")));
    }
}

#[test]
fn errors_have_the_line_and_no_secret() {
    for (from, to, line, text) in [
        ("endpoints: c", "endpionts: c", 10, "did you mean `endpoints`?"),
        ("contexts:", "context:", 3, "did you mean `contexts`?"),
        ("dev:", "PROD:", 9, "already defined on line 4"),
        ("user: 007", "Password: secret", 7, "already defined on line 6"),
        ("user: 007", "user: [a, b]", 6, "a single value"),
        ("user: 007", "dial-timeout: 5", 6, "a duration"),
        ("user: 007", "cert: c", 4, "no `user`"),
        ("endpoints: c:1", "user: bob", 9, "needs `endpoints`"),
        ("endpoints: c:1", "endpoints: http://bob:secret@c:1", 10, "a list of URLs"),
        ("endpoints: c:1", "{password:secret}", 10, "unknown key \"password\""),
        ("password: secret", "password: *secret", 7, "anchor"),
        ("password: secret", "password: secret: x", 7, "invalid YAML"),
        ("    user", "\tuser", 6, "not tabs"),
        ("context: prod", "context:\u{a0}prod", 2, "no-break space"),
        ("dev:", "None:", 9, "means no context"),
        ("c:1\n", "c:1\n---\ncontexts:\n", 12, "second YAML document"),
    ] {
        let error = read(SAMPLE.replace(from, to).as_bytes()).unwrap_err();
        assert!(error.line == line && error.problem.contains(text), "{to}: {error:?}");
        assert!(!error.problem.contains("secret"), "{error:?}");
    }
}

#[test]
fn edits_keep_comments_and_other_entries() {
    let mut wanted = sample();
    wanted.contexts.remove(0);
    wanted.contexts.push(context("added"));
    wanted.current = Some("added".to_owned());
    let expected = "\
# Clusters
current-context: added # usually
contexts:
  # For tests
  dev:
    endpoints: c:1
  added:
    endpoints:
      - '[::1]:1'
    user: 'it''s #1'
";
    assert_eq!(edit::rewrite(SAMPLE, &wanted).unwrap(), expected);
    for text in ["", "contexts: {}\n", "{\"contexts\": {\"dev\": {\"endpoints\": \"c:1\"}}}\n"] {
        assert_eq!(read(edit::rewrite(text, &wanted).unwrap().as_bytes()).unwrap(), wanted);
    }
}

#[test]
fn edits_keep_comments_after_a_value_of_several_lines() {
    for value in [">-\n      a:1,\n      b:1", "a:1,\n      b:1", "*shared"] {
        let first = "# Ask ops\ncontexts:\n  first:\n    endpoints: &shared c:1\n";
        let text = format!("{first}  prod:\n    endpoints: {value}\n# End\n");
        let mut wanted = read(text.as_bytes()).unwrap();
        wanted.contexts.push(context("added"));

        let added = context("added").to_yaml("  ") + "# End\n";
        assert_eq!(edit::rewrite(&text, &wanted), Some(text.replace("# End\n", &added)));
    }
}

#[test]
fn concurrent_updates_lose_no_entry() {
    let directory = tempfile::tempdir().unwrap();
    let (link, real) = (directory.path().join("link"), directory.path().join("real"));
    fs::write(&real, SAMPLE).unwrap();
    symlink(&real, &link).unwrap();
    let add = |number: usize| {
        update(&link, |_, list| {
            list.contexts.push(context(&format!("c{number}")));
            Ok(())
        })
    };
    std::thread::scope(|scope| {
        for number in 0..16 {
            scope.spawn(move || add(number).unwrap());
        }
    });
    assert_eq!(ContextFile::read(real.clone()).unwrap().list.contexts.len(), 18);
    assert_eq!(fs::metadata(&real).unwrap().permissions().mode() & 0o777, 0o600);
    for invalid in ["contexts: [".to_owned(), "#".repeat(2 << 20)] {
        fs::write(&real, &invalid).unwrap();
        add(99).unwrap_err();
        assert!(fs::read_to_string(&real).unwrap() == invalid);
    }
}

/// Returns the endpoints and credentials that a command gets from `line`, `variables` and the
/// sample.
fn connection(line: &str, variables: &[(&str, &str)]) -> Result<String, Exit> {
    let words = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
    let mut flags = parse(FLAGS.iter().collect(), words).expect("the flags are valid").flags;
    let variable = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    let mut file = ContextFile::default();
    file.list = sample();
    if let Some(context) = select::choose(&flags, FLAGS, &variable, || Ok(file))? {
        select::fill(&mut flags, FLAGS, &variable, &context)?;
    }
    Ok(format!("{} {}/{}", flags.value("endpoints"), flags.text("user"), flags.text("password")))
}

#[test]
fn credentials_reach_other_endpoints_only_with_the_flag() {
    let prod = [(NAME_VARIABLE, "prod")];
    for (line, variables, expected) in [
        ("", &[][..], "[https://a:1,https://b:1] 007/secret"),
        ("--endpoints=x:1", &[], "[x:1] /"),
        ("--endpoints=https://a:1", &[], "[https://a:1] /"),
        ("--endpoints=http://a:1", &[], "[http://a:1] /"),
        ("--endpoints=https://a:1,x:1", &[], "[https://a:1,x:1] /"),
        ("--cert=bob.crt", &[], "[https://a:1,https://b:1] /"),
        ("--cert=new.crt --user=007", &[], "[https://a:1,https://b:1] 007/secret"),
        ("--discovery-srv=x", &[], "[127.0.0.1:2379] /"),
        ("", &[("ETCDCTL_PEERS", "x:1")], "[https://a:1,https://b:1] 007/secret"),
        ("--context=dev", &[("ETCDCTL_ENDPOINT", "c:1")], "[c:1] /"),
        ("--context=dev --discovery-srv=", &[], "[c:1] /"),
        ("--context=none", &[], "[127.0.0.1:2379] /"),
        ("--context=DEV", &[], "[c:1] /"),
        ("--context=prod --endpoints=x:1", &[], "[x:1] 007/secret"),
        ("--endpoints=x:1", &prod, "[x:1] /"),
        ("--endpoints=https://b:1", &prod, "[https://b:1] 007/secret"),
        ("--user=bob", &[], "[https://a:1,https://b:1] bob/"),
        ("--password=other", &[], "[https://a:1,https://b:1] 007/other"),
        ("--auth-jwt-token=t", &[], "[https://a:1,https://b:1] /"),
    ] {
        assert_eq!(connection(line, variables).unwrap(), expected, "{line} {variables:?}");
    }
}

#[test]
fn every_flag_overrides_its_field() {
    for &(field, kind) in FIELDS.iter().filter(|(field, _)| *field != "password-file") {
        let [saved, typed] = match kind {
            FieldKind::Endpoints | FieldKind::Path | FieldKind::Text | FieldKind::Secret => {
                ["a", "b"]
            }
            FieldKind::Bool => ["true", "false"],
            FieldKind::Duration => ["1s", "9s"],
            FieldKind::Count => ["1", "9"],
        };
        let mut context = Context::new("c".to_owned());
        context.set(field, kind, saved).unwrap();

        for (line, expected) in
            [(vec![], saved), (vec![format!("--{field}={typed}").into()], typed)]
        {
            let mut flags = parse(FLAGS.iter().collect(), line).unwrap().flags;
            select::fill(&mut flags, FLAGS, &|_| None, &context).unwrap();
            assert_eq!(flags.typed(field).as_deref(), Some(expected), "{field}");
        }
    }
}

#[test]
fn ambiguous_selections_are_errors() {
    let text = |line, variables| connection(line, variables).unwrap_err().text().to_owned();
    assert!(text("--context=prod", &[("ETCDCTL_ENDPOINTS", "x:1")]).contains("unset it"));
    assert!(text("--context=prod --endpoints=", &[]).contains("empty string"));
    assert!(text("--context=", &[]).contains("empty string"));
    assert!(text("--context=prdo", &[]).contains("did you mean \"prod\"?"));
}
