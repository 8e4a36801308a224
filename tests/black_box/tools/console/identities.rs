//! Signing in with a JWT and with a client certificate, as the restricted user `alice`.

use std::process::Command;

use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use quoin_tests::temp_dir::TempDir;
use serde_json::Value;

use super::{SecureMember, Tool, flow, pass};

/// A member that requires client certificates and issues JWTs.
struct Site {
    member: SecureMember,
    _keys: TempDir,
}

impl Site {
    fn start(label: &str) -> Self {
        let keys = TempDir::new(&format!("{label}-key"));
        std::fs::write(keys.join("jwt"), "the signing key").unwrap();
        let key = keys.join("jwt").display().to_string();
        let flags = [
            "--enable-console",
            "--console-writable",
            "--client-cert-auth",
            "--trusted-ca-file=ca/ca.pem",
            "--bcrypt-cost=4",
            &format!("--auth-token=jwt,sign-method=HS256,priv-key={key},ttl=1h"),
        ];
        let member = SecureMember::start(label, &flags);
        member.authority.sign("alice", "DNS:operator");
        member.authority.sign_anonymous("anonymous", "DNS:operator");

        let etcdctl = Etcdctl::new(&programs::subject_etcdctl(), std::slice::from_ref(&member.url));
        let etcdctl = etcdctl.presenting(&member.authority, "anonymous");
        etcdctl.ok_lines(&[
            "put /app/color blue",
            "put /private hush",
            "role add app",
            "role grant-permission app readwrite /app/ --prefix",
            "user add alice:secret",
            "user grant-role alice app",
        ]);
        etcdctl.enable_auth("pw");
        Self { member, _keys: keys }
    }

    /// Returns the flow on the member's own console, in a browser that presents `certificate`.
    fn browser_flow(&self, certificate: &str) -> Command {
        let url = &self.member.url;
        let mut node = flow("identity.js", &format!("{url}/console/"), url);
        node.env("CERTIFICATE", self.member.authority.path(certificate));
        node
    }

    /// Runs the flow on an `etcdctl console` that has `credentials` and describes them as `target`.
    fn pass_tool_flow(&self, credentials: &[&str], target: &str) {
        let flags = ["--endpoints", &self.member.url, "--cacert=ca/ca.pem", "--writable"];
        let tool = Tool::start(self.member.dir.path(), &[&flags, credentials].concat());
        let mut node = flow("identity.js", &tool.link, &self.member.url);
        pass(node.env("IDENTITY", "tool").env("TARGET", target));
    }

    fn issue_jwt(&self) -> String {
        let mut curl = Command::new("curl");
        curl.current_dir(self.member.dir.path());
        curl.args(["-s", "--noproxy", "*", "--cacert", "ca/ca.pem"]);
        curl.args(["--cert", "ca/anonymous.pem", "--key", "ca/anonymous.key"]);
        curl.args(["-d", r#"{"name":"alice","password":"secret"}"#]);
        curl.arg(format!("{}/v3/auth/authenticate", self.member.url));

        let response: Value = serde_json::from_slice(&curl.output().unwrap().stdout).unwrap();
        response["token"].as_str().expect("a token").to_owned()
    }
}

#[test]
fn users_sign_in_with_a_jwt() {
    let site = Site::start("console-jwt");
    pass(site.browser_flow("anonymous").env("IDENTITY", "password"));

    let token = format!("--auth-jwt-token={}", site.issue_jwt());
    let credentials = [&token, "--cert=ca/anonymous.pem", "--key=ca/anonymous.key"];
    site.pass_tool_flow(&credentials, "the user of a token");
}

#[test]
fn users_sign_in_with_a_certificate() {
    let site = Site::start("console-named");
    site.pass_tool_flow(&["--cert=ca/alice.pem", "--key=ca/alice.key"], "ca/alice.pem");
    pass(site.browser_flow("alice").env("IDENTITY", "named"));
}
