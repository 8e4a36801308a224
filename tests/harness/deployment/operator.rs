//! Observes and repairs a deployment, with the tools that an operator has.

use std::time::Duration;

use serde_json::Value;

use super::Deployment;
use crate::ctl::Etcdctl;
use crate::http::{Connection, Request};
use crate::indicators::{Indicators, ObservedMachine};
use crate::programs::{subject_etcd, subject_etcdctl};
use crate::{load, wait};

/// The timeout of one attempt to write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits the CPU time that polling takes from the members.
const REPAIR_PAUSE: Duration = Duration::from_millis(500);

/// The output of `etcdctl status`. Members are identified by the position of their machine.
#[derive(Debug)]
pub struct StatusReport {
    /// The whole output, or `Null` if there is none.
    pub json: Value,
    /// Each machine's element of `members`, or `Null` if it is not listed.
    pub members: Vec<Value>,
}

impl StatusReport {
    /// Returns how many failures the output promises to survive.
    pub fn tolerance(&self) -> usize {
        self.json["failure_tolerance"].as_u64().unwrap_or(0) as usize
    }

    /// Returns the leader.
    pub fn leader(&self) -> Option<usize> {
        self.members.iter().position(|member| member["role"] == "leader")
    }

    /// Returns the voters, with the leader first.
    pub fn voters(&self) -> Vec<usize> {
        let with_role =
            |role| (0..self.members.len()).filter(move |at| self.members[*at]["role"] == role);
        ["leader", "follower", "voter"].into_iter().flat_map(with_role).collect()
    }

    /// Returns a member's ID.
    pub fn id(&self, at: usize) -> &str {
        self.members[at]["id"].as_str().unwrap_or_default()
    }
}

impl Deployment {
    /// Returns an `etcdctl` for the given machines.
    pub fn ctl(&self, machines: impl IntoIterator<Item = usize>) -> Etcdctl {
        let urls: Vec<String> =
            machines.into_iter().map(|at| self.members[at].client_url.clone()).collect();
        let mut ctl = Etcdctl::new(&subject_etcdctl(), &urls);
        if let Some(authority) = &self.authority {
            ctl = ctl.presenting(authority, "root");
        }
        if self.has_login { ctl.env("ETCDCTL_USER", "root:secret") } else { ctl }
    }

    /// Repeats a command on the leader until it succeeds, and returns its output.
    pub fn until_ok(&self, args: &[&str]) -> String {
        wait::until_ok(&args.join(" "), || {
            let outcome = self.ctl([self.status().leader().ok_or("no leader")?]).run(args);
            if outcome.code == 0 { Ok(outcome.stdout) } else { Err(outcome.stderr) }
        })
    }

    /// Runs `etcdctl status` with all endpoints.
    pub fn status(&self) -> StatusReport {
        let printed = self.ctl(0..self.members.len()).run(&["status", "-w", "json"]).stdout;
        let json: Value = serde_json::from_str(&printed).unwrap_or_default();
        let of_machine = |at| {
            let mut listed = json["members"].as_array().into_iter().flatten();
            listed.find(|it| it["peer_urls"][0] == self.peer_url(at)).cloned().unwrap_or_default()
        };
        let members = (0..self.members.len()).map(of_machine).collect();
        StatusReport { json, members }
    }

    /// Returns the health indicators of all machines.
    pub fn indicators(&self) -> Indicators {
        let observe = |at: usize| ObservedMachine {
            endpoint: self.endpoints[at].clone(),
            metrics_url: Self::metrics_url(at),
            peer_url: self.peer_url(at),
            is_foreign: self.program(at) != subject_etcd(),
        };
        let machines = (0..self.members.len()).map(observe).collect();
        Indicators { ctl: self.ctl(0..self.members.len()), machines, dir: self.dir().to_owned() }
    }

    /// Returns whether a machine commits an entry in time.
    pub fn accepts_write(&self, at: usize) -> bool {
        load::accepts_write(&self.endpoints[at], WRITE_TIMEOUT)
    }

    /// Returns a machine that accepts a write.
    pub fn writer(&self) -> Option<usize> {
        (0..self.members.len()).find(|at| self.is_up(*at) && self.accepts_write(*at))
    }

    /// Waits until a machine accepts a write, and returns it.
    pub fn wait_for_writes(&self, why: &str) -> usize {
        let found =
            wait::try_until_ok(&format!("writes continue {why}"), || self.writer().ok_or("none"));
        found.unwrap_or_else(|error| panic!("{error}\n{}", self.status().json))
    }

    /// Returns the response of a machine to a GET of `path`, unless it fails.
    pub fn probe(at: usize, path: &str) -> Option<String> {
        let response = Connection::new(&Self::metrics_url(at)).send(&Request::new("GET", path));
        response.ok().filter(|it| it.head.status == 200).map(|it| it.text())
    }

    /// Starts the stopped machines and adds the missing ones, until `status` reports full health.
    pub fn repair(&mut self) -> StatusReport {
        wait::until_ok("the cluster is whole again", || {
            let status = self.status();
            for at in 0..self.members.len() {
                if !status.members[at].is_null() || self.layout.has_autopilot {
                    self.start_listed(at, &status);
                } else if let Some(leader) = status.leader() {
                    self.add(at, leader);
                } else if self.members[at].data_dir.exists() {
                    self.spawn(at);
                }
            }

            let is_whole = status.json["healthy"] == true
                && status.members.iter().all(|member| member["client_urls"].is_array())
                && status.voters().len() == self.layout.voters
                && status.tolerance() == self.layout.tolerance();
            if is_whole {
                return Ok(status);
            }
            std::thread::sleep(REPAIR_PAUSE);
            Err(status.json)
        })
    }

    fn add(&mut self, at: usize, leader: usize) {
        let urls = format!("--peer-urls={}", self.peer_url(at));
        let role = format!("--read-replica={}", self.layout.replica() == Some(at));
        self.ctl([leader]).run(&["member", "add", &format!("m{at}"), &urls, &role]);
    }

    /// Starts a machine. If it was added under a new ID, it starts without its old data.
    fn start_listed(&mut self, at: usize, status: &StatusReport) {
        let is_new = status.members[at]["name"] == "" && !self.layout.has_autopilot;
        if is_new && self.added.insert(status.id(at).to_owned()) {
            self.wipe(at);
            self.set(at, "initial-cluster-state", "existing");
        }
        if is_new {
            let listed = (0..self.members.len()).filter(|it| !status.members[*it].is_null());
            self.members[at].initial_cluster = self.initial_cluster(listed);
        }
        self.spawn(at);
    }
}
