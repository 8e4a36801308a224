//! Decides the next step of `member replace` from the cluster's current state.
//!
//! The command keeps no state of its own, so every run starts here.
//!
//! Invariants:
//! - A member that is up is removed only if `--force-id` has its ID. So is a learner, because it
//!   may be the replacement from an earlier run.
//! - With `--force-id`, no other ID is removed, so a repeated command spares the replacement.
//! - Without a removal, nothing is added, adopted or promoted unless the request is the command
//!   that an earlier run printed. A mistyped name or ID looks the same as a removed member.
//! - A voter is removed only if the remaining voters can then add a learner.

use quoin_api::etcdserverpb::Member;
use quoin_api::replica::is_replica_id;
use quoin_cli::exit::Exit;
use quoin_gocompat::{Base, Url, parse_uint};
use quoin_health::{Assessment, Impairment, VoterReport, assess};

use crate::command::member::name::{find, title, unknown};

/// An unknown argument with at least this many hexadecimal digits is an ID rather than a name.
const ID_DIGITS_MIN: usize = 12;

const CONTINUE: &str = "To continue an earlier run, use the command that it printed";

/// The role in which a member ends up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FinalRole {
    Voter,
    Learner,
    Replica,
}

impl FinalRole {
    pub(super) fn of(member: &Member) -> Self {
        match (member.is_learner, is_replica_id(member.id)) {
            (false, _) => Self::Voter,
            (true, false) => Self::Learner,
            (true, true) => Self::Replica,
        }
    }
}

/// The command line of `member replace`.
#[derive(Debug)]
pub(super) struct ReplaceRequest {
    pub(super) argument: String,
    /// Empty to keep the old member's URLs.
    pub(super) peer_urls: Vec<String>,
    pub(super) role: FinalRole,
    pub(super) force_id: Option<u64>,
    /// The caller of `next_step` has compared this with the cluster's ID.
    pub(super) cluster_id: Option<u64>,
}

impl ReplaceRequest {
    /// Returns whether this has all the flags of the command that a run prints before its removal.
    fn is_continuation(&self) -> bool {
        self.cluster_id.is_some() && self.force_id.is_some() && !self.peer_urls.is_empty()
    }
}

/// The facts about a cluster with a quorum that the decision needs.
#[derive(Debug)]
pub(super) struct Roster {
    pub(super) members: Vec<Member>,
    /// The IDs of the members that are running.
    pub(super) up: Vec<u64>,
    pub(super) assessment: Assessment,
    pub(super) has_autopilot: bool,
}

/// The first step that remains.
#[derive(Debug, PartialEq)]
pub(super) enum ReplaceStep<'a> {
    /// Remove this member, then add the replacement.
    Remove(&'a Member),
    /// The old member is gone.
    Add,
    /// This member is the replacement.
    Finish(&'a Member),
}

pub(super) fn next_step<'a>(
    request: &ReplaceRequest,
    roster: &'a Roster,
) -> Result<ReplaceStep<'a>, Exit> {
    let named = find(&roster.members, &request.argument)?;
    let forced = roster.members.iter().find(|it| Some(it.id) == request.force_id);
    if let Some(forced) = forced.filter(|forced| Some(*forced) != named) {
        return Err(Exit::bad_arguments(format!("--force-id is the ID of {}", title(forced))));
    }
    match named {
        Some(member) => step_for(member, request, roster).map_err(Exit::failure),
        None => step_after_removal(request, roster).map_err(Exit::failure),
    }
}

fn step_for<'a>(
    member: &'a Member,
    request: &ReplaceRequest,
    roster: &Roster,
) -> Result<ReplaceStep<'a>, String> {
    let name = title(member);
    let role = FinalRole::of(member);
    if member.name.is_empty()
        || roster.members.iter().filter(|it| it.name == member.name).count() > 1
    {
        return Err(format!("{name} has no name of its own; use `member remove` and `member add`"));
    }
    if role != request.role && (role, request.role) != (FinalRole::Learner, FinalRole::Voter) {
        return Err(match role {
            FinalRole::Voter => format!("{name} is a voter; omit --learner and --read-replica"),
            FinalRole::Learner => format!("{name} is not a read replica; omit --read-replica"),
            FinalRole::Replica => format!("{name} is a read replica; add --read-replica"),
        });
    }

    let is_up = roster.up.contains(&member.id);
    let force = format!("--force-id={:x}", member.id);
    if request.force_id != Some(member.id) {
        if is_up && request.is_continuation() && has_urls(member, &request.peer_urls) {
            return Ok(ReplaceStep::Finish(member));
        }
        if is_up {
            return Err(format!(
                "{name} is running; to replace it anyway, pass {force}. {CONTINUE}"
            ));
        }
        if role == FinalRole::Learner || request.force_id.is_some() {
            return Err(format!(
                "{name} is down, but may be the replacement from an earlier run. Start it and use \
                 the command that the run printed, or pass {force} to replace it"
            ));
        }
        check_unforced(member, roster).map_err(|why| format!("{why}, or pass {force}"))?;
    }

    check_urls_are_free(request, roster, member.id)?;
    check_voters(roster, member)?;

    let may_remove = match request.force_id {
        Some(id) => id == member.id,
        None => !is_up && role != FinalRole::Learner,
    };
    assert!(may_remove, "only --force-id with its ID removes a running member or a learner");
    Ok(ReplaceStep::Remove(member))
}

/// Continues a run that has removed the old member. Any other unknown name is a mistake.
fn step_after_removal<'a>(
    request: &ReplaceRequest,
    roster: &'a Roster,
) -> Result<ReplaceStep<'a>, String> {
    let unknown = unknown(&roster.members, &request.argument);
    let argument = &request.argument;
    if argument.len() >= ID_DIGITS_MIN && parse_uint::<u64>(argument, Base::Sixteen).is_ok() {
        return Err(format!("{unknown}. To continue a replacement, use the member's name"));
    }
    if !request.is_continuation() {
        return Err(format!("{unknown}. {CONTINUE}"));
    }
    let pending = roster.members.iter().filter(|it| {
        it.name.is_empty()
            && it.is_learner
            && is_replica_id(it.id) == (request.role == FinalRole::Replica)
            && has_urls(it, &request.peer_urls)
    });
    if let [replacement] = pending.collect::<Vec<&Member>>()[..] {
        return Ok(ReplaceStep::Finish(replacement));
    }
    check_urls_are_free(request, roster, 0)?;
    Ok(ReplaceStep::Add)
}

/// Checks for obstacles that the operator may know to be harmless.
fn check_unforced(old: &Member, roster: &Roster) -> Result<(), String> {
    // Autopilot does not act on half of the voters and a witness.
    if roster.has_autopilot && roster.assessment.has_majority() {
        return Err("autopilot replaces members. Start the node with its name and an empty data \
            directory"
            .to_owned());
    }
    match roster.members.iter().find(|it| FinalRole::of(it) == FinalRole::Learner) {
        Some(learner) if !old.is_learner => Err(format!(
            "the replacement would exceed the default --max-learners. Promote or remove learner {}",
            title(learner)
        )),
        _ => Ok(()),
    }
}

fn check_urls_are_free(request: &ReplaceRequest, roster: &Roster, old: u64) -> Result<(), String> {
    let wanted = parsed(&request.peer_urls);
    let mut others = roster.members.iter().filter(|it| it.id != old);
    match others.find(|it| parsed(&it.peer_ur_ls).iter().any(|url| wanted.contains(url))) {
        Some(other) => Err(format!("--peer-urls has a URL of member {}", title(other))),
        None => Ok(()),
    }
}

/// Checks that the cluster commits after the removal of `old`, and that the server then accepts a
/// learner. Unless one voter remains, it counts the learner as a voter that is down.
fn check_voters(roster: &Roster, old: &Member) -> Result<(), String> {
    let name = title(old);
    let others: Vec<&Member> =
        roster.members.iter().filter(|it| !it.is_learner && it.id != old.id).collect();
    if others.is_empty() {
        return Err(format!("{name} is the only voter; add another member, then remove {name}"));
    }

    // For a learner, the server looks only at connections.
    let report = |it: &&Member| VoterReport {
        id: it.id,
        is_up: roster.up.contains(&it.id),
        ..VoterReport::default()
    };
    let remaining = assess(&others.iter().map(report).collect::<Vec<_>>());
    let accepts_learner = others.len() == 1 || remaining.survives_addition(Some(Impairment::Down));
    if accepts_learner && roster.assessment.survives_removal(old.id) {
        return Ok(());
    }

    let impaired = others.into_iter().filter(|it| roster.assessment.impairment(it.id).is_some());
    let impaired: Vec<String> = impaired.map(title).collect();
    Err(format!(
        "too few voters would be up to replace {name}; first start or remove {}",
        impaired.join(", ")
    ))
}

/// Returns whether `member` has exactly these peer URLs, in any order.
pub(super) fn has_urls(member: &Member, urls: &[String]) -> bool {
    parsed(&member.peer_ur_ls) == parsed(urls)
}

fn parsed(urls: &[String]) -> Vec<Url> {
    Url::parse_list(&urls.join(",")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::status::tests::{cluster, listed};

    /// Plans `line` for `cluster(roles)`, and asserts that the outcome contains `expected`. After
    /// the name, `@HOST` sets the peer URL, `!ID` forces and `#` passes the cluster ID.
    #[track_caller]
    fn check(roles: &str, line: &str, expected: &str) {
        let survey = cluster(roles);
        let roster = Roster {
            up: survey.members.iter().filter(|it| survey.is_up(it)).map(|it| it.id).collect(),
            members: listed(roles),
            assessment: survey.assessment(),
            has_autopilot: line.contains("autopilot"),
        };
        let option = |mark| line.split(' ').find_map(|word| word.strip_prefix(mark));
        let request = ReplaceRequest {
            argument: line.split(' ').next().unwrap_or_default().to_owned(),
            peer_urls: option("@").iter().map(|host| format!("http://{host}:2380")).collect(),
            role: match option("--") {
                Some("learner") => FinalRole::Learner,
                Some(_) => FinalRole::Replica,
                None => FinalRole::Voter,
            },
            force_id: option("!").and_then(|id| id.parse().ok()),
            cluster_id: option("#").map(|_| 1),
        };
        let outcome = match next_step(&request, &roster) {
            Ok(ReplaceStep::Remove(old)) => format!("<remove {}>", title(old)),
            Ok(ReplaceStep::Add) => "<add>".to_owned(),
            Ok(ReplaceStep::Finish(new)) => format!("<finish {}>", title(new)),
            Err(exit) => exit.text().to_owned(),
        };
        assert!(outcome.contains(expected), "{outcome}");
    }

    #[test]
    fn repeated_command_continues_at_each_step_and_spares_the_replacement() {
        check("vvV", "m3 @m3", "<remove m3>");
        check("vvV", "m3 @m3 !3 #", "<remove m3>");
        check("vv", "m3 @m3 !9 #", "<add>");
        check("vvN", "m3 @m3 !9 #", "<finish 3>");
        check("vvl", "m3 @m3 !9 #", "<finish m3>");
        check("vvv", "m3 @m3 !9 #", "<finish m3>");
        check("vvL", "m3", "may be the replacement");
        check("vvv", "m3", "m3 is running; to replace it anyway, pass --force-id=3");
    }

    #[test]
    fn only_the_printed_command_continues_a_run() {
        for flags in ["", "@m3", "!9", "@m3 !9", "@m3 #", "!9 #"] {
            for roles in ["vv", "vvN", "vvl", "vvv"] {
                check(roles, &format!("m3 {flags}"), CONTINUE);
            }
        }
    }

    #[test]
    fn force_removes_only_the_given_id() {
        check("vvv", "m3 !3", "<remove m3>");
        check("vvL", "m3 !3 --learner", "<remove m3>");
        check("vvv", "m3 !9", "is running");
        check("vvV", "m3 !9", "may be the replacement");
        check("vvv", "m3 !9 @other #", "is running");
        check("vvv", "m3 !2", "--force-id is the ID of m2");
    }

    #[test]
    fn remaining_voters_must_be_able_to_add_a_member() {
        check("v", "m1 !1", "the only voter");
        check("vv", "m2 !2", "<remove m2>");
        check("vV", "m2", "<remove m2>");
        check("vV", "m1 !1", "first start or remove m2");
        check("vvV", "m2 !2", "first start or remove m3");
        check("vvVV", "m4", "first start or remove m3");
        check("vvvVV", "m5", "<remove m5>");
    }

    #[test]
    fn mistakes_are_caught_before_the_removal() {
        check("vvV", "m3 @m1", "a URL of member m1");
        check("vvV", "m33 @new", "the members are m1, m2, m3");
        check("vvvV", "m5 @m5 !9 #", "<add>");
        check("vvN", "8211f1d0f64f3269", "use the member's name");
        check("vvN", "3", "has no name of its own");
        check("vvvVN", "m4", "Promote or remove learner 5");
        check("vvV", "m3 --learner", "is a voter");
    }

    #[test]
    fn replicas_and_autopilot_spares_are_never_promoted() {
        check("vvvR", "m4", "add --read-replica");
        check("vvvR", "m4 --read-replica", "<remove m4>");
        check("vvvl", "m4 autopilot", "is running");
        check("vvV", "m3 autopilot", "autopilot replaces members");
        check("vV", "m2 autopilot", "<remove m2>");
    }
}
