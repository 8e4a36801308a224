//! Resizes a cluster with `etcdctl member add` and `member remove`, as an operator would.

use std::path::Path;

use super::{Cluster, Member};
use crate::ctl::Etcdctl;
use crate::wait;

/// Transient errors of a membership change, returned until the members are connected and a learner
/// has caught up.
const NOT_YET: [&str; 3] = ["unhealthy cluster", "in sync with leader", "connection refused"];

impl Cluster {
    /// Adds a member named `name`, with `settings`, and starts it. Returns its ID.
    pub fn grow(
        &mut self,
        program: &Path,
        name: &str,
        settings: &[(&'static str, &str)],
        options: &[&str],
    ) -> String {
        self.join(Member::single_member(self.dir(), name).with(settings), program, options)
    }

    /// Adds `member` with etcd's `etcdctl`, and starts it. Returns its ID.
    pub fn join(&mut self, member: Member, program: &Path, options: &[&str]) -> String {
        let peers = format!("--peer-urls={}", member.advertised_peer_url);
        let args = [&["member", "add", &member.name, &peers], options].concat();
        let printed = retry_until_ready(&self.reference_ctl(0), &args);
        self.start_added(member, program, &printed)
    }

    /// Starts `member` with the initial cluster that `member add` has `printed`. Returns its ID.
    ///
    /// # Panics
    /// If the member cannot join.
    pub fn start_added(&mut self, mut member: Member, program: &Path, printed: &str) -> String {
        let cluster = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        let cluster = cluster.unwrap_or_else(|| panic!("{printed}"));
        member.initial_cluster = cluster.trim_matches('"').to_owned();
        member.set("initial-cluster-state", "existing");

        self.members.push(member);
        self.programs.push(program.to_owned());
        self.restart(self.members.len() - 1);
        printed.split_whitespace().nth(1).unwrap_or_default().to_owned()
    }

    /// Removes member `position` through member `asked`, and waits for its process to exit.
    ///
    /// # Panics
    /// If the process does not exit successfully on its own.
    pub fn shrink(&mut self, position: usize, asked: usize) {
        let ctl = self.reference_ctl(asked);
        let id = ctl.member_id(&self.members[position].name);
        let said = retry_until_ready(&ctl, &["member", "remove", &id]);
        assert!(said.contains("removed from cluster"), "{said}");

        let server = self.server(position);
        let status = server.wait_exit(wait::DEADLINE);
        assert!(status.is_some_and(|status| status.success()), "{status:?} {}", server.log_tail());
        self.forget(position);
    }

    /// Kills a member and drops it from the list, without telling the others.
    pub fn forget(&mut self, position: usize) {
        self.servers.remove(position);
        self.members.remove(position);
        self.programs.remove(position);
    }
}

/// Runs a membership command, retrying on transient errors. Returns its standard output.
///
/// # Panics
/// If the retries time out or the command fails with another error.
pub fn retry_until_ready(ctl: &Etcdctl, args: &[&str]) -> String {
    wait::until_ok(&format!("{args:?} succeeds"), || {
        let outcome = ctl.run(args);
        if outcome.code == 0 {
            return Ok(outcome.stdout);
        }
        let is_transient = NOT_YET.iter().any(|text| outcome.stderr.contains(text));
        assert!(is_transient, "{args:?}: {outcome:?}");
        Err(outcome.stderr)
    })
}
