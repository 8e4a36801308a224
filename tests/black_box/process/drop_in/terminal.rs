//! Checks that arbitrary bytes in keys, values and names never reach a terminal as control
//! characters.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Stdio};

use quoin_api::etcdserverpb::PutRequest;
use quoin_tests::cluster::Member;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::rng::Rng;
use quoin_tests::rpc;
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;

const KEYS: usize = 40;
/// Sequences that terminals interpret: erase, set title, carriage return, C1 controls, backspace
/// and bell.
const CONTROL_SEQUENCES: [&[u8]; 10] = [
    b"\x1b[2J",
    b"\x1b]0;t\x07",
    b"\r",
    b"\n",
    b"\r\n",
    b"\x9b1A",
    b"\xc2\x9b1A",
    b"\x08",
    b"\x7f",
    b"/",
];

/// Each command's output contains the marker `<>`, which starts every generated string. The offline
/// `snapshot` commands run `etcdutl`.
const COMMANDS: [&str; 28] = [
    "ls /t",
    "ls -r /t",
    "ls -r /t -w json | sed 's/^/<>/'",
    "tree /t",
    "find '/t/*'",
    "du /t",
    "history \"$KEY\"",
    "history \"$KEY-missing\"",
    "diff --rev=1 /t",
    "undo --rev=1 --prefix --dry-run /t",
    "del --prefix --dry-run --prev-kv /t",
    "get --prefix /t",
    "get --prefix /t -w fields",
    "get \"$KEY\" -o yaml",
    "get /object -o json",
    "edit \"$KEY\"",
    "watch --diff --prefix --rev=1 /t & sleep 1; kill $!",
    "watch --prefix --rev=1 /t & sleep 1; kill $!",
    "top --once --interval=1s & while kill -0 $!; do ctl put \"$KEY\" v; done",
    "watch \"$KEY\" & sleep .5; ctl top --watched --once; kill $!",
    "limit set prefix \"$KEY\" --keys=9; ctl limit list",
    "diagnose",
    "member list -w table",
    "user add \"$NAME\" --no-password; ctl user list",
    "role add \"$NAME\"; ctl role grant-permission \"$NAME\" read \"$KEY\"; ctl role get \"$NAME\"",
    "set \"/v2/$NAME\" \"$NAME\"; ctl ls /v2; ctl get \"/v2/$NAME\"",
    "\"$NAME\"",
    "snapshot save \"$NAME\"; ctl snapshot restore \"$NAME\"; ctl snapshot status \"x$NAME\"",
];

/// Returns the marker followed by random bytes. Excludes NUL, which a command-line argument cannot
/// contain.
fn text(rng: &mut Rng) -> Vec<u8> {
    let mut bytes = b"<>".to_vec();
    for _ in 0..rng.between(2, 12) {
        match rng.chance(50) {
            true => bytes.extend_from_slice(rng.pick::<&[u8]>(&CONTROL_SEQUENCES)),
            false => bytes.push(u8::try_from(rng.between(1, 255)).unwrap()),
        }
    }
    bytes
}

fn on_terminal(dir: &TempDir, url: &str, line: &str, key: &[u8], name: &str) -> String {
    let line = format!("ctl() {{ '{}' \"$@\"; }}; '{0}' {line}", subject_etcdctl().display());
    let mut script = Command::new("/usr/bin/script");
    script.args(["--quiet", "--command", &line, "/dev/null"]).stdin(Stdio::piped()).env_clear();
    script.envs([("ETCDCTL_ENDPOINTS", url), ("EDITOR", "true"), ("NAME", name)]);
    script.current_dir(dir.path()).env("PATH", "/usr/bin:/bin").env("KEY", OsStr::from_bytes(key));
    let mut child = script.stdout(Stdio::piped()).spawn().unwrap();
    // Keep stdin open, or the terminal would echo the EOF character.
    let _input = child.stdin.take();
    let screen = String::from_utf8(child.wait_with_output().unwrap().stdout);
    screen.unwrap_or_else(|error| panic!("{line}: {error}")).replace("\r\n", "\n")
}

#[tokio::test]
async fn no_control_character_reaches_a_terminal() {
    let mut rng = Rng::new(Rng::seed_of_run("no_control_character_reaches_a_terminal"));
    let name = String::from_utf8_lossy(&text(&mut rng)).replace([':', '/'], "") + "\x1b[2J";
    let dir = TempDir::new("escapes");
    let mut member = Member::single_member(dir.path(), "m");
    let member_name = "<>\x1b[2J\u{9b}";
    member.settings.push(("name", member_name.to_owned()));
    member.initial_cluster = format!("{member_name}={}", member.peer_url);
    let _server = Server::start(&member.launch_by_flags(&subject_etcd(), dir.path())).unwrap();
    let mut kv = rpc::kv(rpc::channel(&member.client_url, START_TIMEOUT));
    let mut pairs: Vec<(Vec<u8>, Vec<u8>)> = (0..KEYS)
        .map(|number| {
            ([format!("/t/{number}").into_bytes(), text(&mut rng)].concat(), text(&mut rng))
        })
        .collect();
    pairs[0].1 = name.clone().into_bytes();
    pairs[1].0.push(0);
    // Large enough for `diagnose` to name its key.
    pairs[2].1.resize(1_200_000, b'x');
    let object = serde_json::json!({ "kind": &name, &name: 1 }).to_string();
    pairs.push((b"/object".to_vec(), object.into_bytes()));
    for (key, value) in pairs.clone() {
        kv.put(PutRequest { key: key.into(), value: value.into(), ..Default::default() })
            .await
            .unwrap();
    }
    let screen = |line| on_terminal(&dir, &member.client_url, line, &pairs[0].0, &name);
    for line in COMMANDS {
        let screen = screen(line);
        let shown: String = screen.chars().take(2000).collect();
        let is_obeyed = |it: char| it.is_control() && !"\n\t".contains(it);
        assert_eq!(screen.chars().find(|it| is_obeyed(*it)), None, "{line}: {shown:?}");
        assert!(screen.contains("<>") || screen.contains("u003c"), "{line}: {shown:?}");
    }
    // A line break in a key must not forge a line of the preview.
    let preview = screen("undo --rev=1 --prefix --dry-run /t");
    assert_eq!(preview.lines().filter(|line| line.contains("/t/")).count(), KEYS, "{preview}");
    assert!(preview.lines().count() <= KEYS + 2, "{preview}");
}
