//! Formats a survey as a table of at most 80 columns, or as JSON.

use quoin_api::quoinpb::NodeHistory;
use quoin_api::quoinpb::witness_status_response::State;
use quoin_diagnose::Alarm;
use quoin_gocompat::{json_string, one_line, size};
use quoin_health::{Assessment, Impairment};

use super::health::QuorumState;
use super::survey::{Survey, SurveyedMember};
use crate::command::member::name::title;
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
pub(super) fn text(survey: &Survey, now_ms: u64) -> String {
    let mut text = table(survey, now_ms) + "\n";
    let mut line = |label: &str, value: &str| text += &labeled(label, value);
    line("Quorum:", &quorum_text(survey));
    if survey.witness.state() != State::None {
        line("Witness:", &witness_text(survey));
    }
    if survey.alarms.is_empty() {
        line("Alarms:", "none");
    }
    for (id, alarm) in &survey.alarms {
        let member = survey.members.iter().find(|it| it.listed.id == *id);
        let name = match member {
            Some(member) => title(&member.listed),
            None if *id == Alarm::WHOLE_CLUSTER => "the whole cluster".to_owned(),
            None => format!("{id:x}"),
        };
        line("Alarm:", &format!("{} on {name}", one_line(alarm.as_bytes())));
    }
    for member in survey.members.iter().filter(|it| !it.responds()) {
        let error = one_line(member.state.error.as_bytes());
        line("Down:", &format!("{}: {error}", title(&member.listed)));
    }
    for member in survey.cut_off() {
        line("Cut off:", &format!("{} has no leader", title(&member.listed)));
    }
    let assessment = survey.assessment();
    for voter in survey.voters() {
        match assessment.impairment(voter.listed.id) {
            None | Some(Impairment::Down) => {}
            Some(Impairment::CutOff) if voter.state.leader == 0 => {}
            Some(impairment) => {
                line("Impaired:", &format!("{} {impairment}", title(&voter.listed)))
            }
        }
    }
    for voter in survey.without_witness().filter(|it| assessment.impairment(it.listed.id).is_none())
    {
        line("Impaired:", &format!("{} cannot write the witness", title(&voter.listed)));
    }
    for endpoint in &survey.foreign_endpoints {
        line("Foreign:", &format!("{endpoint} belongs to another cluster"));
    }
    for node in survey.histories.conflicts() {
        let NodeHistory { name, peer_url, history, revision, keys, .. } = node;
        let text =
            format!("{name} at {peer_url}: history {history}, revision {revision}, keys: {keys}");
        line("Conflict:", &one_line(text.as_bytes()));
    }
    for name in &survey.histories.stale_v2 {
        line("Stale v2:", &format!("{} rejects v2 requests", one_line(name.as_bytes())));
    }
    if !survey.is_healthy() {
        // This line is not wrapped, so that its command can be pasted.
        let next = target::aim("run `etcdctl diagnose` for causes and fixes");
        text += &format!("{:LABEL_WIDTH$}{next}\n", "Next:");
    }
    text
}

fn table(survey: &Survey, now_ms: u64) -> String {
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    rows.extend(survey.members.iter().map(|member| row(survey, member, now_ms)));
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

fn row(survey: &Survey, member: &SurveyedMember, now_ms: u64) -> [String; 6] {
    let state = &member.state;
    let bytes = member.has_raft_state().then(|| size(state.db_size.max(0).unsigned_abs()));
    let version = match (member.responds(), state.quoin_version.as_str()) {
        (false, _) if member.listed.name.is_empty() => "(not started)".to_owned(),
        (false, _) => "(down)".to_owned(),
        (true, "") => format!("etcd {}", state.version),
        (true, version) => format!("quoin {version}"),
    };
    let backup = state.has_backup.then(|| match state.backup_unix_ms {
        0 => "none yet".to_owned(),
        time => age(now_ms.saturating_sub(time) / 1000),
    });
    [
        Some(title(&member.listed)),
        Some(survey.role(member).to_owned()),
        survey.lag(member).map(|lag| lag.to_string()),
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

fn quorum_text(survey: &Survey) -> String {
    let up = format!("{} of {} voters up", survey.responding_voters(), survey.voters().count());
    match survey.quorum() {
        QuorumState::Available { tolerance: 0 } => format!("ok, {up}, tolerates no failure"),
        QuorumState::Available { tolerance: 1 } => format!("ok, {up}, tolerates 1 failure"),
        QuorumState::Available { tolerance } => format!("ok, {up}, tolerates {tolerance} failures"),
        QuorumState::Stalled => format!("STALLED, {up}, but too few store entries in time"),
        QuorumState::NoLeader => format!("NO LEADER, {up}"),
        QuorumState::Unconfirmed => format!("unconfirmed, {up}, but a leader is still reported"),
        QuorumState::Lost => format!("LOST, {up}"),
    }
}

fn witness_text(survey: &Survey) -> String {
    let witness = &survey.witness;
    let mut text = format!("{}, {}", witness_state(survey), one_line(witness.url.as_bytes()));
    if witness.state() == State::Unreachable {
        text += &format!(": {}", one_line(witness.error.as_bytes()));
    }
    if !witness.excluded.is_empty() {
        let names: Vec<String> = witness.excluded.iter().map(title).collect();
        text += &format!("; the cluster continues without {}", names.join(", "));
    }
    text
}

fn witness_state(survey: &Survey) -> String {
    survey.witness.state().as_str_name().to_ascii_lowercase()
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
pub(super) fn json(survey: &Survey, now_ms: u64) -> String {
    let (quorum, tolerance) = match survey.quorum() {
        QuorumState::Available { tolerance } => ("ok", tolerance),
        QuorumState::Stalled => ("stalled", 0),
        QuorumState::NoLeader => ("no-leader", 0),
        QuorumState::Unconfirmed => ("unconfirmed", 0),
        QuorumState::Lost => ("lost", 0),
    };
    let assessment = survey.assessment();
    let members =
        survey.members.iter().map(|member| member_json(survey, &assessment, member, now_ms));
    let alarms = survey.alarms.iter().map(|(id, alarm)| {
        JsonObjectBuilder::new().text("alarm", alarm).text("member_id", &format!("{id:x}")).end()
    });
    let witness = (survey.witness.state() != State::None).then(|| {
        let excluded: Vec<String> = survey.witness.excluded.iter().map(title).collect();
        JsonObjectBuilder::new()
            .text("url", &survey.witness.url)
            .text("state", &witness_state(survey))
            .text("error", &survey.witness.error)
            .texts("excluded", &excluded)
            .end()
    });
    let object = JsonObjectBuilder::new()
        .with("healthy", &survey.is_healthy().to_string())
        .text("cluster_id", &format!("{:x}", survey.cluster_id))
        .text("quorum", quorum)
        .with("failure_tolerance", &tolerance.to_string())
        .list("members", members.collect())
        .with("alarms", &format!("[{}]", alarms.collect::<Vec<String>>().join(",")))
        .with_some("witness", witness)
        .texts("foreign_endpoints", &survey.foreign_endpoints)
        .text("history", survey.histories.agreed().unwrap_or_default())
        .list("conflicts", survey.histories.conflicts().map(conflict_json).collect());
    object.end() + "\n"
}

fn conflict_json(node: &NodeHistory) -> String {
    JsonObjectBuilder::new()
        .text("id", &format!("{:x}", node.member_id))
        .text("name", &node.name)
        .text("peer_url", &node.peer_url)
        .text("history", &node.history)
        .number("revision", node.revision)
        .with("keys", &node.keys.to_string())
        .end()
}

fn member_json(
    survey: &Survey,
    assessment: &Assessment,
    member: &SurveyedMember,
    now_ms: u64,
) -> String {
    let SurveyedMember { listed, state, .. } = member;
    let backup_age_s =
        (state.backup_unix_ms > 0).then(|| now_ms.saturating_sub(state.backup_unix_ms) / 1000);
    JsonObjectBuilder::new()
        .text("id", &format!("{:x}", listed.id))
        .with("name", &json_string(listed.name.as_bytes()))
        .text("role", survey.role(member))
        .with("reachable", &member.responds().to_string())
        .text("error", &state.error)
        .text("impairment", assessment.impairment(listed.id).map_or("", Impairment::name))
        .with_some("lag", survey.lag(member).map(|lag| lag.to_string()))
        .number("db_size", state.db_size)
        .number("db_size_quota", state.db_size_quota)
        .text("etcd_version", &state.version)
        .text("quoin_version", &state.quoin_version)
        .number("revision", state.revision)
        .bool("has_backup", state.has_backup)
        .with_some("backup_age_seconds", backup_age_s.map(|age| age.to_string()))
        .texts("peer_urls", &listed.peer_ur_ls)
        .texts("client_urls", &listed.client_ur_ls)
        .end()
}
