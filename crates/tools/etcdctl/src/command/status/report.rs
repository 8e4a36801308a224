//! Formats a survey as a table of at most 80 columns, or as JSON.

use quoin_api::quoinpb::WitnessStatusResponse;
use quoin_api::quoinpb::witness_status_response::State;
use quoin_diagnose::{
    Alarm, Diagnosis, FindingKind, HeldVersion, Observed, ObservedHistory, ObservedMember,
    ObservedStatus, QuorumState,
};
use quoin_gocompat::{json_string, one_line, size};
use quoin_health::{Impairment, Obstacle};

use crate::command::member::name;
use crate::printer::json::JsonObjectBuilder;
use crate::target;

const WIDTH: usize = 80;
const GAP: &str = "  ";
const HEADINGS: [&str; 6] = ["NAME", "ROLE", "LAG", "SIZE", "VERSION", "BACKUP"];
/// The columns that hold numbers.
const RIGHT_ALIGNED: [usize; 2] = [2, 3];
const VERSION_WIDTH_MAX: usize = 20;
/// The width of the labels of the lines below the table.
const LABEL_WIDTH: usize = 10;

/// Formats the table and the lines below it.
pub(super) fn text(diagnosis: &Diagnosis, now_ms: u64) -> String {
    let observed = diagnosis.observed();
    let mut text = table(observed, now_ms) + "\n";
    let mut line = |label: &str, value: &str| text += &labeled(label, &one_line(value.as_bytes()));

    line("Quorum:", &quorum_text(observed));
    if let Some(witness) = observed.witness() {
        line("Witness:", &witness_text(witness));
    }
    if observed.alarms.is_empty() {
        line("Alarms:", "none");
    }
    for Alarm { member_id, name } in &observed.alarms {
        let holder = match observed.members.iter().find(|it| it.id == *member_id) {
            Some(member) => title(member),
            None if *member_id == Alarm::WHOLE_CLUSTER => "the whole cluster".to_owned(),
            None => format!("{member_id:x}"),
        };
        line("Alarm:", &format!("{name} on {holder}"));
    }

    member_lines(observed, &mut line);

    for endpoint in &observed.foreign_endpoints {
        line("Foreign:", &format!("{endpoint} belongs to another cluster"));
    }
    for ObservedHistory { name, peer_url, history, revision, keys, .. } in &observed.conflicts {
        let node = format!("history {history}, revision {revision}, keys: {keys}");
        line("Conflict:", &format!("{name} at {peer_url}: {node}"));
    }
    if let Some(text) = observed.most_data() {
        line("Data:", &text);
    }
    if observed.conflicts.is_empty() {
        let found =
            diagnosis.findings().iter().filter(|it| it.kind == FindingKind::HistoryConflict);
        found.for_each(|finding| line("Conflict:", &finding.what));
    }
    for member in observed.members.iter().filter(|it| it.rejects_v2()) {
        line("Stale v2:", &format!("{} rejects v2 requests", title(member)));
    }

    for member in &observed.members {
        if let Some(seconds) = member.late_database_seconds() {
            line("Stale db:", &format!("member/snap/db of {} is {seconds} s old", title(member)));
        }
    }

    if let Some(version) = observed.held_version() {
        text += &hold_text(version);
    }
    if !diagnosis.is_cluster_healthy() {
        // This line is not wrapped, so that its command can be pasted.
        let next = target::aim("run `etcdctl diagnose` for causes and fixes");
        text += &format!("{:LABEL_WIDTH$}{next}\n", "Next:");
    }
    text
}

/// Formats the lines about a held cluster version. The last is not wrapped, so that its command can
/// be pasted.
fn hold_text(version: HeldVersion) -> String {
    let state = format!(
        "held at {version}, so etcd {version} can return; still off: the newer snapshot format"
    );
    let end = target::aim(&format!("`etcdctl {}` cancels the hold", HeldVersion::COMMAND));
    format!("{}{:LABEL_WIDTH$}{end}\n", labeled("Version:", &state), "")
}

/// Adds a line for each member that does not serve, or that the cluster cannot count on.
fn member_lines(observed: &Observed, line: &mut impl FnMut(&str, &str)) {
    for member in observed.members.iter().filter(|it| !it.serves()) {
        if observed.withdrawal(member) == Some(Obstacle::Outsider) {
            line("Refuses:", &format!("{} leaves the service to the other side", title(member)));
            continue;
        }
        let label = if observed.is_up(member) { "No reply:" } else { "Down:" };
        line(label, &format!("{}: {}", title(member), error(member)));
    }

    let is_leaderless =
        |it: &ObservedMember| it.status.as_ref().is_some_and(|it| it.is_leaderless());
    if observed.leader().is_some() {
        for member in observed.members.iter().filter(|it| is_leaderless(it)) {
            line("Cut off:", &format!("{} has no leader", title(member)));
        }
    }

    for member in &observed.members {
        match observed.impairment(member) {
            None | Some(Impairment::Down) => {}
            Some(Impairment::CutOff) if is_leaderless(member) => {}
            Some(impairment) => line("Impaired:", &format!("{} {impairment}", title(member))),
        }
    }
    for voter in observed.without_witness().filter(|it| observed.impairment(it).is_none()) {
        line("Impaired:", &format!("{} cannot write the witness", title(voter)));
    }
}

/// Returns the member's name, or its ID if it has never started.
fn title(member: &ObservedMember) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => one_line(name.as_bytes()),
    }
}

/// Returns why the member does not serve, or nothing if it does.
fn error(member: &ObservedMember) -> &str {
    let reasons = [member.wait_reason().unwrap_or_default(), &member.failure, &member.peer_failure];
    let reason = reasons.into_iter().find(|it| !it.is_empty());
    if member.serves() { "" } else { reason.unwrap_or("no response") }
}

fn role(observed: &Observed, member: &ObservedMember) -> &'static str {
    match member.is_learner {
        true if member.is_read_replica => "replica",
        true => "learner",
        false if member.status.is_none() => "voter",
        false if observed.leader() == Some(member.id) => "leader",
        false => "follower",
    }
}

fn table(observed: &Observed, now_ms: u64) -> String {
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    rows.extend(observed.members.iter().map(|member| row(observed, member, now_ms)));
    let mut widths: [usize; 6] =
        std::array::from_fn(|at| rows.iter().map(|row| width(&row[at])).max().unwrap_or(0));
    let others: usize = widths[1..].iter().map(|width| width + GAP.len()).sum();
    widths[0] = widths[0].min(WIDTH.saturating_sub(others));
    let line = |row: &[String; 6]| {
        let cells = row.iter().zip(widths).enumerate().map(|(at, (cell, limit))| {
            let cell = shorten(cell, limit);
            let padding = " ".repeat(limit.saturating_sub(width(&cell)));
            if RIGHT_ALIGNED.contains(&at) { padding + &cell } else { cell + &padding }
        });
        format!("{}\n", cells.collect::<Vec<String>>().join(GAP).trim_end())
    };
    rows.iter().map(line).collect()
}

fn row(observed: &Observed, member: &ObservedMember, now_ms: u64) -> [String; 6] {
    let status = member.status.as_ref();
    let bytes = status.filter(|it| it.has_raft_state()).map(|it| size(it.db_bytes));
    let version = match status {
        None if member.name.is_empty() => "(not started)".to_owned(),
        None if observed.is_up(member) => "(no reply)".to_owned(),
        None => "(down)".to_owned(),
        Some(status) if status.quoin_version.is_empty() => format!("etcd {}", status.version),
        Some(status) => format!("quoin {}", status.quoin_version),
    };
    let backup = status.filter(|it| it.has_backup).map(|it| match it.backup_unix_ms {
        0 => "none yet".to_owned(),
        time => age(now_ms.saturating_sub(time) / 1000),
    });

    [
        Some(title(member)),
        Some(role(observed, member).to_owned()),
        observed.lag(member).map(|lag| lag.to_string()),
        bytes,
        Some(shorten(&one_line(version.as_bytes()), VERSION_WIDTH_MAX)),
        backup,
    ]
    .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn age(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds}s ago"),
        120..7200 => format!("{}m ago", seconds / 60),
        7200..172_800 => format!("{}h ago", seconds / 3600),
        _ => format!("{}d ago", seconds / 86_400),
    }
}

fn quorum_text(observed: &Observed) -> String {
    let up = format!("{} of {} voters up", observed.voters_up(), observed.voters().count());
    match observed.quorum() {
        QuorumState::Available { tolerance: 0 } => format!("ok, {up}, tolerates no failure"),
        QuorumState::Available { tolerance: 1 } => format!("ok, {up}, tolerates 1 failure"),
        QuorumState::Available { tolerance } => format!("ok, {up}, tolerates {tolerance} failures"),
        QuorumState::Stalled => format!("STALLED, {up}, but too few store entries in time"),
        QuorumState::NoLeader => format!("NO LEADER, {up}"),
        QuorumState::Unconfirmed => format!("unconfirmed, {up}, but a leader is still reported"),
        QuorumState::Lost => format!("LOST, {up}"),
    }
}

fn witness_text(witness: &WitnessStatusResponse) -> String {
    let mut text = format!("{}, {}", witness_state(witness), witness.url);
    if witness.state() == State::Unreachable {
        text += &format!(": {}", witness.error);
    }
    if !witness.excluded.is_empty() {
        let names: Vec<String> = witness.excluded.iter().map(name::title).collect();
        text += &format!("; the cluster continues without {}", names.join(", "));
    }
    text
}

fn witness_state(witness: &WitnessStatusResponse) -> String {
    witness.state().as_str_name().to_ascii_lowercase()
}

/// Formats a label and a value, which wraps at spaces.
fn labeled(label: &str, value: &str) -> String {
    let room = WIDTH - LABEL_WIDTH;
    let mut lines: Vec<String> = Vec::new();
    for word in value.split_whitespace().map(|word| shorten(word, room)) {
        match lines.last_mut() {
            Some(line) if width(line) + width(&word) < room => *line += &format!(" {word}"),
            _ => lines.push(word),
        }
    }
    let labels = std::iter::once(label).chain(std::iter::repeat(""));
    labels.zip(lines).map(|(label, line)| format!("{label:LABEL_WIDTH$}{line}\n")).collect()
}

/// Cuts the middle out of a text that is wider than `limit`. Host names differ at either end.
fn shorten(text: &str, limit: usize) -> String {
    if width(text) <= limit {
        return text.to_owned();
    }
    let half = limit.saturating_sub(2) / 2;
    let fitting = |used: &mut usize, c: char| {
        *used += char_width(c);
        (*used <= half).then_some(c)
    };
    let start: String = text.chars().scan(0, fitting).collect();
    let end: Vec<char> = text.chars().rev().scan(0, fitting).collect();
    format!("{start}..{}", end.iter().rev().collect::<String>())
}

fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

/// Returns an upper bound on the columns of `c`. No character below U+1100 is wide.
fn char_width(c: char) -> usize {
    if c < '\u{1100}' { 1 } else { 2 }
}

/// Formats the survey as one line of JSON. IDs are hexadecimal strings, which no parser rounds.
pub(super) fn json(diagnosis: &Diagnosis, now_ms: u64) -> String {
    let observed = diagnosis.observed();
    let (quorum, tolerance) = match observed.quorum() {
        QuorumState::Available { tolerance } => ("ok", tolerance),
        QuorumState::Stalled => ("stalled", 0),
        QuorumState::NoLeader => ("no-leader", 0),
        QuorumState::Unconfirmed => ("unconfirmed", 0),
        QuorumState::Lost => ("lost", 0),
    };

    let members = observed.members.iter().map(|it| member_json(observed, it, now_ms));
    let alarms = observed.alarms.iter().map(|Alarm { member_id, name }| {
        JsonObjectBuilder::new()
            .text("alarm", name)
            .text("member_id", &format!("{member_id:x}"))
            .end()
    });
    let witness = observed.witness().map(|witness| {
        let excluded: Vec<String> = witness.excluded.iter().map(name::title).collect();
        JsonObjectBuilder::new()
            .text("url", &witness.url)
            .text("state", &witness_state(witness))
            .text("error", &witness.error)
            .texts("excluded", &excluded)
            .end()
    });

    let object = JsonObjectBuilder::new()
        .with("healthy", &diagnosis.is_cluster_healthy().to_string())
        .text("cluster_id", &format!("{:x}", observed.cluster_id))
        .text("quorum", quorum)
        .with("failure_tolerance", &tolerance.to_string())
        .list("members", members.collect())
        .with("alarms", &format!("[{}]", alarms.collect::<Vec<String>>().join(",")))
        .with_some("witness", witness)
        .with_some("held_version", observed.held_version().map(|it| format!("\"{it}\"")))
        .texts("foreign_endpoints", &observed.foreign_endpoints)
        .text("history", observed.history.as_deref().unwrap_or_default())
        .list("conflicts", observed.conflicts.iter().map(conflict_json).collect());
    object.end() + "\n"
}

fn conflict_json(node: &ObservedHistory) -> String {
    JsonObjectBuilder::new()
        .text("id", &format!("{:x}", node.member_id))
        .text("name", &node.name)
        .text("peer_url", &node.peer_url)
        .text("history", &node.history)
        .number("revision", node.revision)
        .with("keys", &node.keys.to_string())
        .end()
}

fn member_json(observed: &Observed, member: &ObservedMember, now_ms: u64) -> String {
    let status: ObservedStatus = member.status.clone().unwrap_or_default();
    let backup_age_s =
        (status.backup_unix_ms > 0).then(|| now_ms.saturating_sub(status.backup_unix_ms) / 1000);

    JsonObjectBuilder::new()
        .text("id", &format!("{:x}", member.id))
        .with("name", &json_string(member.name.as_bytes()))
        .text("role", role(observed, member))
        .with("reachable", &member.status.is_some().to_string())
        .text("error", error(member))
        .text("impairment", observed.impairment(member).map_or("", Impairment::name))
        .with_some("lag", observed.lag(member).map(|lag| lag.to_string()))
        .number("db_size", status.db_bytes)
        .number("db_size_quota", status.quota_bytes)
        .text("etcd_version", &status.version)
        .text("quoin_version", &status.quoin_version)
        .number("revision", status.revision)
        .bool("has_backup", status.has_backup)
        .with_some("backup_age_seconds", backup_age_s.map(|age| age.to_string()))
        .with_some("stale_db_seconds", member.late_database_seconds().map(|age| age.to_string()))
        .texts("peer_urls", &member.peer_urls)
        .texts("client_urls", &member.client_urls)
        .end()
}
