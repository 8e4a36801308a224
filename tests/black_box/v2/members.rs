//! Compares `/v2/members` and `/v2/stats` on each of three members with etcd 3.4, while members are
//! added, updated and removed. IDs and URLs differ between clusters, so placeholders replace them.

use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::http::{Connection, Request, Response};
use quoin_tests::programs;
use quoin_tests::v2::json::Json;
use quoin_tests::wait;

const MEMBERS: usize = 3;
/// Peer URLs of members that are never started.
const NEW_URL: &str = "http://127.0.0.1:1";
const CHANGED_URL: &str = "http://127.0.0.1:2";

#[test]
fn v2_membership_changes_match_etcd() {
    let expected = scenario(&programs::reference_v2_etcd());
    let found = scenario(&programs::subject_etcd());
    for (number, (expected, found)) in expected.iter().zip(&found).enumerate() {
        assert_eq!(expected, found, "step {number}");
    }
    assert_eq!(expected.len(), found.len());
}

/// Runs the scenario, and returns the responses with placeholders for IDs and URLs.
fn scenario(program: &Path) -> Vec<String> {
    let settings = [("enable-v2", "true"), ("cors", "'*'")];
    let cluster = Cluster::start_with(program, MEMBERS, "v2-members", &settings);
    let mut scenario = MembersScenario::new(&cluster);
    scenario.everywhere("GET", "/v2/members");
    scenario.everywhere("GET", "/v2/members/leader");
    scenario.everywhere("GET", "/v2/machines");
    scenario.stats();
    let json = |urls: &str| format!("{{\"peerURLs\":[\"{urls}\"]}}");
    let id = scenario.add(&json(NEW_URL));
    scenario.everywhere("GET", "/v2/members");
    scenario.everywhere("GET", "/v2/machines");
    let new = format!("/v2/members/{id}");
    scenario.send(1, "PUT", &new, &json(&cluster.members[0].peer_url));
    scenario.send(2, "PUT", &new, &json(CHANGED_URL));
    scenario.everywhere("GET", "/v2/members");
    scenario.send(2, "GET", &new, "");
    scenario.send(1, "DELETE", &new, "");
    scenario.send(0, "DELETE", &new, "");
    scenario.send(2, "PUT", &new, &json(NEW_URL));
    // A duplicate peer URL, tested only after the unstarted member is removed: while a member is
    // down, etcd 3.4 rejects every addition. Later releases and quoin need only a majority.
    scenario.send(1, "POST", "/v2/members", &json(&cluster.members[2].peer_url));
    scenario.everywhere("GET", "/v2/members");
    scenario.transcript
}

struct MembersScenario {
    connections: Vec<Connection>,
    /// The (text, placeholder) substitutions applied to responses.
    names: Vec<(String, String)>,
    transcript: Vec<String>,
}

impl MembersScenario {
    fn new(cluster: &Cluster) -> Self {
        let endpoints = cluster.endpoints();
        let connections = endpoints.iter().map(|url| Connection::new(url)).collect();
        let mut names = Vec::new();
        for member in &cluster.members {
            names.push((member.client_url.clone(), format!("<clients of {}>", member.name)));
            names.push((member.peer_url.clone(), format!("<peers of {}>", member.name)));
        }
        let mut scenario = Self { connections, names, transcript: Vec::new() };
        for member in scenario.members(0) {
            let field = |name| member.member(name).and_then(Json::as_plain).expect("a member");
            scenario.names.push((field("id").to_owned(), format!("<{}>", field("name"))));
        }
        scenario
    }

    fn ask(&mut self, member: usize, request: &Request) -> Response {
        let response = self.connections[member].send(request);
        response.unwrap_or_else(|text| panic!("{request:?}: {text}"))
    }

    /// Returns the member list that `member` serves, in the response's order (by ID).
    fn members(&mut self, member: usize) -> Vec<Json> {
        let text = self.ask(member, &Request::new("GET", "/v2/members")).text();
        let json = Json::parse(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
        let Some(Json::Array(members)) = json.member("members").cloned() else { panic!("{text}") };
        members
    }

    /// Adds a member and returns its ID.
    fn add(&mut self, body: &str) -> String {
        let request = Request::new("POST", "/v2/members").body("application/json", body);
        // The cluster rejects additions until its members have been connected for a few seconds.
        let response = wait::until_value(
            "the member is added",
            || self.ask(0, &request),
            |response| response.head.status == 201,
        );
        let json = Json::parse(&response.text()).unwrap_or_else(|_| panic!("{response:?}"));
        let id = json.member("id").and_then(Json::as_plain).map(str::to_owned);
        let id = id.unwrap_or_else(|| panic!("{response:?}"));
        self.names.push((id.clone(), "<new>".to_owned()));
        let transcript = self.show(&request, &response);
        self.transcript.push(transcript);
        id
    }

    fn send(&mut self, member: usize, method: &str, target: &str, body: &str) {
        let mut request = Request::new(method, target);
        if !body.is_empty() {
            request = request.body("application/json", body);
        }
        let response = self.ask(member, &request);
        let transcript = self.show(&request, &response);
        self.transcript.push(transcript);
    }

    /// Sends the request to every member until all responses agree, and records that response.
    fn everywhere(&mut self, method: &str, target: &str) {
        let request = Request::new(method, target);
        let read = || {
            let mut answers = Vec::new();
            for member in 0..self.connections.len() {
                let response = self.ask(member, &request);
                answers.push(self.show(&request, &response));
            }
            answers
        };
        let mut answers = wait::until_value("the members agree", read, |answers| {
            answers.iter().all(|answer| *answer == answers[0])
        });
        self.transcript.push(answers.swap_remove(0));
    }

    /// Records the shape of each member's statistics: the leader lists two followers, and the
    /// others report that they are not the leader.
    fn stats(&mut self) {
        for target in ["/v2/stats/self", "/v2/stats/leader"] {
            let mut shapes = Vec::new();
            for member in 0..self.connections.len() {
                let request = Request::new("GET", target);
                let response = self.ask(member, &request);
                let json = Json::parse(&response.text()).expect("statistics");
                let followers = match json.member("followers") {
                    Some(Json::Object(followers)) => followers.len(),
                    _ => 0,
                };
                let first = match &json {
                    Json::Object(members) => members.iter().map(|(name, _)| name.as_str()),
                    _ => panic!("{target}: {json}"),
                };
                // Rate fields appear only when there is traffic.
                let names = first.filter(|name| !name.ends_with("Rate")).collect::<Vec<_>>();
                shapes.push(format!("{} {names:?} {followers}", response.head.status));
            }
            shapes.sort();
            self.transcript.push(format!("{target}: {shapes:?}"));
        }
    }

    /// Formats a response for comparison: status, body, and the headers that do not depend on IDs
    /// or time.
    fn show(&self, request: &Request, response: &Response) -> String {
        let apart = ["Date", "X-Etcd-Cluster-Id", "Content-Length"];
        let headers =
            response.head.headers.iter().filter(|(name, _)| !apart.contains(&name.as_str()));
        let mut headers: Vec<String> =
            headers.map(|(name, value)| format!("{name}: {value}")).collect();
        headers.sort();
        let mut body = response.text();
        for (text, name) in &self.names {
            body = body.replace(text, name);
        }
        // Lists are ordered by member ID, which differs between clusters, so sort them.
        let mut body = Json::parse(&body).map_or(body, |mut json| {
            if let Json::Object(members) = &mut json {
                for (_, value) in members {
                    if let Json::Array(values) = value {
                        values.sort_by_key(Json::to_string);
                    }
                }
            }
            json.to_string()
        });
        if request.target.ends_with("/machines") {
            let mut urls: Vec<&str> = body.split(", ").collect();
            urls.sort_unstable();
            body = urls.join(", ");
        }
        if request.target.ends_with("/leader") {
            // Any member may be the leader, so compare only the shape.
            body = Json::parse(&body).map_or(body, |json| json.shape().to_string());
        }
        let mut target = request.target.clone();
        for (text, name) in &self.names {
            target = target.replace(text, name);
        }
        format!("{} {target} -> {} {headers:?} {body}", request.method, response.head.status)
    }
}
