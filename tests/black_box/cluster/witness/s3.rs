//! An S3 server with a bucket that serves as the witness.

use std::path::Path;
use std::process::Command;

use quoin_tests::deployment::Deployment;
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;

const PORT: u16 = 2381;

/// Starts the server, and makes its bucket the witness of the members' next start.
pub(super) fn start(program: &Path, site: &mut Deployment) -> Server {
    let data = site.dir().join("s3").display().to_string();
    std::fs::create_dir_all(&data).expect("the directory is writable");
    let launch = Launch::new(program, site.dir(), "s3")
        .args(&["mini", "-dir", &data, "-ip=127.0.0.1", "-ip.bind=127.0.0.1"])
        .args(&["-webdav=false", "-admin.ui=false", &format!("-s3.port={PORT}")])
        .env("AWS_ACCESS_KEY_ID", "dummy")
        .env("AWS_SECRET_ACCESS_KEY", "dummy-secret");
    let server = Server::spawn(&launch);
    // The first object takes long, because the server allocates volumes for it.
    wait::until("the bucket exists", || put("bucket"));
    wait::until("the bucket accepts objects", || put("bucket/first"));

    for member in &mut site.members {
        member.set("witness", "s3://bucket/site");
        member.env = vec![
            ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{PORT}")),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_ACCESS_KEY_ID", "dummy".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "dummy-secret".to_owned()),
        ];
    }
    server
}

fn put(path: &str) -> bool {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--max-time", "30", "--output", "/dev/null", "-X", "PUT"]);
    curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "dummy:dummy-secret"]);
    curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl.args(path.contains('/').then_some("-dx"));
    curl.arg(format!("http://127.0.0.1:{PORT}/{path}")).status().expect("curl runs").success()
}
