//! Sends the same requests to two servers in turn and checks that their responses match.
//!
//! Both servers use the same name and peer URL, so their cluster and member IDs are equal. Client
//! URLs in response bodies are replaced before the comparison.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use crate::cluster::Member;
use crate::http::{Connection, Request, Response};
use crate::server::Server;
use crate::temp_dir::TempDir;
use crate::v2::compare::Judge;
use crate::v2::json::Json;
use crate::v2::watches::Watches;
use crate::wait;

/// Placeholder for a server's client URL.
const CLIENT_URL: &str = "http://client-url";
/// Number of preceding requests to include in a mismatch report.
const SHOWN: usize = 12;
/// Maximum length of a body in a mismatch report.
const SHOWN_BYTES: usize = 600;

/// One of the two servers.
#[derive(Debug)]
pub struct Twin {
    /// The server process.
    pub server: Server,
    /// The client URL.
    pub url: String,
    connection: Connection,
}

impl Twin {
    fn start(program: &Path, home: &Path, peer_url: &str) -> Self {
        std::fs::create_dir(home).expect("a new directory");
        let mut member = Member::single_member(home, "twin");
        member.initial_cluster = format!("twin={peer_url}");
        peer_url.clone_into(&mut member.advertised_peer_url);
        member.set_all(&[("enable-v2", "true"), ("cors", "'*'")]);
        let server = Server::start(&member.launch(program, home));
        let server = server.unwrap_or_else(|error| panic!("{}: {error}", home.display()));
        let connection = Connection::new(&member.client_url);
        Self { server, url: member.client_url, connection }
    }

    /// Sends a request and returns the response, with the client URL replaced.
    ///
    /// # Errors
    /// If the request fails.
    pub fn send(&mut self, request: &Request) -> Result<Response, String> {
        let mut response = self.connection.send(request)?;
        let text = String::from_utf8(response.body);
        let text = text.map_err(|_| "a body that is not UTF-8".to_owned())?;
        if text.contains(&self.url) {
            // Both servers' URLs have the same length, so `Content-Length` stays comparable.
            response.body = text.replace(&self.url, CLIENT_URL).into_bytes();
        } else {
            response.body = text.into_bytes();
        }
        Ok(response)
    }
}

/// The two servers and their open watches.
#[derive(Debug)]
pub struct V2ServerPair {
    /// The server that defines the expected responses.
    pub reference: Twin,
    /// The server under test.
    pub subject: Twin,
    /// The pending watch requests.
    pub watches: Watches,
    /// The peer URL that both advertise.
    pub peer_url: String,
    judge: Judge,
    /// Baseline `/v2/stats/store` counters of the reference and the subject.
    counted_before: [Vec<(String, u64)>; 2],
    recent: VecDeque<String>,
    // Declared last, so that the processes are killed before their files are removed.
    _dir: TempDir,
}

impl V2ServerPair {
    /// Starts both servers and waits until their startup writes are complete.
    ///
    /// # Panics
    /// If either server fails to start.
    pub fn start(reference: &Path, subject: &Path, label: &str) -> Self {
        let dir = TempDir::new(label);
        let peer_url = Member::single_member(dir.path(), "twin").advertised_peer_url;
        let start = |program: &Path, role: &str| -> Twin {
            let home: PathBuf = dir.join(role);
            Twin::start(program, &home, &peer_url)
        };
        let reference = start(reference, "reference");
        let subject = start(subject, "subject");
        let watches = Watches::new(&reference.url, &subject.url);
        let mut twins = Self {
            reference,
            subject,
            watches,
            peer_url: peer_url.clone(),
            judge: Judge::default(),
            counted_before: [Vec::new(), Vec::new()],
            recent: VecDeque::new(),
            _dir: dir,
        };
        twins.wait_until_equal(&Request::new("GET", "/v2/keys/"));
        // In a cluster that may have come from etcd 3.6, the counters start only with the first v2
        // write.
        for method in ["PUT", "DELETE"] {
            let outcome = twins.send(&Request::new(method, "/v2/keys/first"));
            outcome.unwrap_or_else(|text| panic!("{text}"));
        }
        twins.reset_counts();
        twins
    }

    /// Waits until the cluster version is set, which consumes a v2 index, and both servers report
    /// the same index.
    fn wait_until_equal(&mut self, root: &Request) {
        let version = Request::new("GET", "/version");
        let read = || {
            [&mut self.reference, &mut self.subject].map(|twin| {
                let answer = twin.send(&version).expect("the server responds").text();
                let index = twin.send(root).expect("the server responds");
                (!answer.contains("not_decided"), index.head.number("X-Etcd-Index"))
            })
        };
        wait::until_value("both servers have a version and the same index", read, |[one, two]| {
            one.0 && one == two
        });
    }

    /// Sends a request to both servers and compares the responses. Returns the reference's
    /// response.
    ///
    /// # Errors
    /// Describes the difference and lists the preceding requests.
    pub fn send(&mut self, request: &Request) -> Result<Response, String> {
        let changes_members = request.target.starts_with("/v2/members")
            && matches!(request.method.as_str(), "POST" | "PUT" | "DELETE");
        if changes_members {
            self.settle_counts()?;
        }
        let answers = self.send_both(request);
        if changes_members {
            self.reset_counts();
        }
        let (expected, found) = answers.map_err(|text| self.report(request, &text))?;
        let verdict = self.judge.compare(request, &expected, &found);
        if let Err(text) = verdict {
            let shown = [&expected, &found].map(show_response);
            let text = format!("{text}\nreference: {}\nsubject:   {}", shown[0], shown[1]);
            return Err(self.report(request, &text));
        }
        self.note(request, &expected);
        Ok(expected)
    }

    /// Sends a request to both servers without comparing the responses.
    ///
    /// # Errors
    /// If either request fails.
    pub fn send_both(&mut self, request: &Request) -> Result<(Response, Response), String> {
        let expected = self.reference.send(request).map_err(|text| format!("reference: {text}"))?;
        let found = self.subject.send(request).map_err(|text| format!("subject: {text}"))?;
        Ok((expected, found))
    }

    /// Sends a watch request to both servers. Returns the reference's response if it is immediate.
    ///
    /// # Errors
    /// Describes the difference and lists the preceding requests.
    pub fn wait(&mut self, request: &Request) -> Result<Option<Response>, String> {
        let outcome = self.watches.open(request, &mut self.judge);
        let answer = outcome.map_err(|text| self.report(request, &text))?;
        if let Some(response) = &answer {
            self.note(request, response);
        }
        Ok(answer)
    }

    /// Compares the events delivered to open watches, the whole key tree, and the statistics.
    ///
    /// # Errors
    /// Describes the first difference.
    pub fn settle(&mut self) -> Result<(), String> {
        self.watches.settle().map_err(|text| self.report_text(&text))?;
        self.send(&Request::new("GET", "/v2/keys/?recursive=true&sorted=true"))?;
        self.settle_counts()?;
        self.agree("/v2/stats/self", |text, _| {
            Json::parse(text).map_or_else(|error| error, |json| json.shape().to_string())
        })
    }

    fn settle_counts(&mut self) -> Result<(), String> {
        let counted_before = self.counted_before.clone();
        self.agree("/v2/stats/store", |text, twin| show_counts(text, &counted_before[twin]))
    }

    /// Resets the counter baseline. etcd counts its own internal reads at startup and during
    /// membership changes.
    fn reset_counts(&mut self) {
        let request = Request::new("GET", "/v2/stats/store");
        let (one, two) = self.send_both(&request).expect("the servers respond");
        self.counted_before = [counts(&one.text()), counts(&two.text())];
    }

    /// Polls `path` until `view` yields the same result for both servers. A server notices a
    /// disconnected watcher only after a delay.
    fn agree(&mut self, path: &str, view: impl Fn(&str, usize) -> String) -> Result<(), String> {
        let request = Request::new("GET", path);
        let agreed = wait::try_until_ok("the servers agree", || {
            let (expected, found) = self.send_both(&request)?;
            let expected = view(&expected.text(), 0);
            let found = view(&found.text(), 1);
            if expected == found {
                return Ok(());
            }
            Err(format!("\nreference: {expected}\nsubject:   {found}"))
        });
        agreed.map_err(|text| self.report(&request, &text))
    }

    fn note(&mut self, request: &Request, response: &Response) {
        self.recent.push_back(format!("{}\n    -> {}", show(request), show_response(response)));
        if self.recent.len() > SHOWN {
            self.recent.pop_front();
        }
    }

    fn report(&self, request: &Request, text: &str) -> String {
        self.report_text(&format!("{}\n{text}", show(request)))
    }

    fn report_text(&self, text: &str) -> String {
        let recent: Vec<&str> = self.recent.iter().map(String::as_str).collect();
        format!("before:\n{}\nthe responses differ: {text}", recent.join("\n"))
    }
}

fn counts(text: &str) -> Vec<(String, u64)> {
    let Ok(Json::Object(members)) = Json::parse(text) else { panic!("no counts: {text}") };
    let number = |value: &Json| value.as_number().unwrap_or_else(|| panic!("no counts: {text}"));
    members.iter().map(|(name, value)| (name.clone(), number(value))).collect()
}

/// Formats the counters relative to the baseline `before`.
///
/// `watchers` is a gauge and has no baseline, which could include watchers whose disconnection only
/// one server had noticed.
fn show_counts(text: &str, before: &[(String, u64)]) -> String {
    let counts = counts(text).into_iter().zip(before).map(|((name, count), (before, base))| {
        assert_eq!(name, *before, "{text}");
        let base = if name == "watchers" { 0 } else { *base };
        format!("{name}: {}", count.wrapping_sub(base))
    });
    counts.collect::<Vec<String>>().join(", ")
}

fn show(request: &Request) -> String {
    let Request { method, target, headers, body } = request;
    let body: String = String::from_utf8_lossy(body).chars().take(SHOWN_BYTES).collect();
    format!("{method} {target} {headers:?} {body:?}")
}

fn show_response(response: &Response) -> String {
    let body: String = response.text().chars().take(SHOWN_BYTES).collect();
    let Response { head, .. } = response;
    let apart = |name: &str| name == "Date" || name.starts_with("Access-Control");
    let headers: Vec<String> = head
        .headers
        .iter()
        .filter(|(name, _)| !apart(name))
        .map(|(name, value)| format!("{name}: {value}"))
        .collect();
    format!("{} {} {headers:?} {body:?}", head.status, head.reason)
}
