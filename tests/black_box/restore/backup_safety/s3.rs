//! Tests backups against a loopback mock of S3 servers with quirks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use quoin_tests::cluster::Member;
use quoin_tests::metrics;
use quoin_tests::programs::subject_etcd;
use quoin_tests::relay::listen;
use quoin_tests::restores::{Backup, Model};
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;

/// A mock bucket named `b` that does not support `DeleteObjects`.
#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// If set, uploads must carry a checksum, as with Object Lock; otherwise they must not.
    needs_checksum: bool,
    /// Number of upcoming downloads that fail with 503.
    busy: usize,
    deleted: usize,
}

impl Bucket {
    fn respond(&mut self, head: &str, body: Vec<u8>) -> (&'static str, Vec<u8>) {
        let [method, target] = head.split(' ').take(2).collect::<Vec<_>>()[..] else {
            panic!("no request: {head}");
        };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let key = path.strip_prefix("/b/").unwrap_or_default();
        match method {
            "PUT" if head.contains("x-amz-checksum-") == self.needs_checksum => {
                self.objects.insert(key.to_owned(), body);
                ("200 OK", Vec::new())
            }
            "DELETE" => {
                self.deleted += usize::from(self.objects.remove(key).is_some());
                ("200 OK", Vec::new())
            }
            "GET" if query.contains("list-type") => ("200 OK", self.list(query).into()),
            "GET" if self.busy > 0 => {
                self.busy -= 1;
                ("503 Slow Down", Vec::new())
            }
            "GET" => match self.objects.get(key) {
                Some(object) => ("200 OK", object.clone()),
                None => ("404 Not Found", Vec::new()),
            },
            _ => ("400 Bad Request", Vec::new()),
        }
    }

    fn list(&self, query: &str) -> String {
        let prefix = query.split('&').find_map(|it| it.strip_prefix("prefix=")).unwrap_or_default();
        let prefix = prefix.replace("%2F", "/");
        let row = |key: &String| match query.contains("delimiter") {
            true => {
                let folder = key.split('/').next().unwrap();
                format!("<CommonPrefixes><Prefix>{folder}/</Prefix></CommonPrefixes>")
            }
            false => format!(
                "<Contents><Key>{key}</Key><Size>0</Size>\
                 <LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
            ),
        };
        let keys = self.objects.keys().filter(|key| key.starts_with(&prefix));
        let rows: BTreeSet<String> = keys.map(row).collect();
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(rows))
    }
}

fn serve(bucket: &Mutex<Bucket>, mut stream: &TcpStream) -> std::io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let (status, body) = bucket.lock().unwrap().respond(&head, body);
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\nETag: \"e\"\r\nConnection: close\r\n\
         Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), &body].concat())
}

/// Points `etcdutl` and a member at the S3 `endpoint`, simulating a machine without CA
/// certificates.
fn configure(backup: &mut Backup, member: &Member, endpoint: &str) -> Launch {
    backup.url = "s3://b".to_owned();
    let (no_dir, no_file) = (backup.dir.join("no-certificates"), backup.dir.join("none.pem"));
    fs::create_dir(&no_dir).unwrap();
    fs::write(&no_file, "").unwrap();
    let mut launch = (member.launch_by_flags(&subject_etcd(), backup.dir.path()))
        .args(&["--backup-to", &backup.url, "--backup-log-interval=100ms"])
        .args(&["--backup-snapshot-interval=300ms", "--backup-retention=1s"]);
    for (name, value) in [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ("SSL_CERT_DIR", no_dir.to_str().unwrap()),
        ("SSL_CERT_FILE", no_file.to_str().unwrap()),
    ] {
        (launch, backup.tool) = (launch.env(name, value), backup.tool.clone().env(name, value));
    }
    launch
}

fn back_up_prune_and_restore(needs_checksum: bool, busy: usize) {
    let bucket = Arc::new(Mutex::new(Bucket { needs_checksum, ..Bucket::default() }));
    let served = bucket.clone();
    let endpoint = listen("127.0.0.1:0", move |stream| drop(serve(&served, &stream)));
    let (mut backup, mut model) = (Backup::new("quirks"), Model::new("quirks"));
    let member = Member::single_member(backup.dir.path(), "m1");
    let mut server = configure(&mut backup, &member, &endpoint).start();
    wait::until("pruning", || {
        model.write(&member.client_url, 2);
        bucket.lock().unwrap().deleted > 0
    });
    let page = metrics::page(&member.client_url);
    assert!(page.value("quoin_backup_last_pruned_timestamp_seconds", &[]) > 0.0);
    backup.wait_for(model.revision(), 1);
    server.stop();
    bucket.lock().unwrap().busy = busy;
    assert_eq!(backup.assert_restores("latest", &model).0, model.revision());
}

#[test]
fn object_lock_bucket_that_throttles_the_restore() {
    back_up_prune_and_restore(true, 6);
}

#[test]
fn s3_server_that_rejects_checksums() {
    back_up_prune_and_restore(false, 0);
}

#[test]
fn https_without_ca_certificates_names_the_remedy() {
    let (mut backup, listener) = (Backup::new("no-ca"), TcpListener::bind("127.0.0.1:0").unwrap());
    let member = Member::single_member(backup.dir.path(), "m1");
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    let error = Server::start(&configure(&mut backup, &member, &endpoint)).unwrap_err();
    assert!(error.contains("name a file with SSL_CERT_FILE"), "{error}");
}
