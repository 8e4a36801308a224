//! `limit set`, `limit list` and `limit remove`: read and write the keys that store limit rules.

mod checks;

use std::num::NonZeroU64;

use quoin_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_cli::plural::counted;
use quoin_client::Client;
use quoin_gocompat::{parse_size, quote};
use quoin_limits::{Limit, RULES_END, RULES_PREFIX, Rule, Subject};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::json::JsonObjectBuilder;
use crate::printer::rows::{Rows, StreamedRow};
use crate::target;

static FLAGS: &[Flag] = &[
    Flag::text("bytes", "maximum size of keys and current values, such as 100MB or 1GiB"),
    Flag::text("keys", "maximum number of keys"),
    Flag::text("rate", "maximum operations per second on each member"),
    Flag::text(
        "bandwidth",
        "maximum bytes read and written per second on each member, such as 5MB",
    ),
];

const SET: CtlCommand = CtlCommand {
    arguments: "[options] <user|prefix> <name>",
    short: "Sets the limit of a user or a prefix",
    long: "Replaces the limit of a user or a prefix. Omitted amounts are unlimited.\n\n\
           Members that run etcd store limits but do not enforce them.\n\n\
           $ limit set prefix /team-a/ --bytes 100MB --rate 500\n",
    flags: FLAGS,
    ..CtlCommand::new("set", CtlAction::LimitSet)
};

const REMOVE: CtlCommand = CtlCommand {
    arguments: "<user|prefix> <name>",
    short: "Removes the limit of a user or a prefix",
    ..CtlCommand::new("remove", CtlAction::LimitRemove)
};

const LIST: CtlCommand =
    CtlCommand { short: "Lists all limits", ..CtlCommand::new("list", CtlAction::LimitList) };

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Manages size and rate limits for users and prefixes (not in etcd)",
    group: group::CLUSTER,
    subcommands: &[LIST, REMOVE, SET],
    exact_match_only: true,
    ..CtlCommand::new("limit", CtlAction::Group)
};

pub(super) async fn set(invocation: &CtlInvocation) -> Result<(), Exit> {
    let subject = subject(invocation)?;

    let amount = |flag: &str, parse: fn(&str) -> Option<u64>, example: &str| {
        let wrong = format!("--{flag} needs an amount of at least 1, such as {example}");
        let amount = parse(&invocation.flags.text(flag)).and_then(NonZeroU64::new);
        invocation.flags.is_set(flag).then(|| amount.ok_or(Exit::bad_arguments(wrong))).transpose()
    };
    let limit = Limit {
        bytes: amount("bytes", parse_size, "100MB")?,
        keys: amount("keys", |text| text.parse().ok(), "1000")?,
        rate: amount("rate", |text| text.parse().ok(), "500")?,
        bandwidth: amount("bandwidth", parse_size, "5MB")?,
    };
    if limit == Limit::default() {
        return Err(Exit::bad_arguments("limit set needs --bytes, --keys, --rate or --bandwidth"));
    }

    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    checks::check_new(&client.without_observer(), &subject).await?;

    let key = subject.key();
    let value = limit.to_json().into();
    let request = PutRequest { key, value, ..PutRequest::default() };
    let response = client.put(request).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &response))
}

pub(super) async fn remove(invocation: &CtlInvocation) -> Result<(), Exit> {
    let subject = subject(invocation)?;
    let globals = Globals::read(invocation).await?;
    let request = DeleteRangeRequest { key: subject.key(), ..DeleteRangeRequest::default() };
    let response = globals.client().await?.delete_range(request).await.map_err(rpc_error)?;
    if response.deleted == 0 {
        return Err(Exit::failure(format!(
            "{subject} has no limit; see `{}`",
            target::command("limit list")
        )));
    }
    output::with(|output| globals.printer.print(output, &response))
}

pub(super) async fn list(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("limit list command accepts no arguments"));
    }

    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("limits", globals.printer)?;
    let (key, range_end) = (RULES_PREFIX.into(), RULES_END.into());
    let request = RangeRequest { key, range_end, ..RangeRequest::default() };
    let client = globals.client().await?;
    let response = client.range(request).await.map_err(rpc_error)?;

    let mut rules = Vec::new();
    let mut faults = Vec::new();
    for pair in &response.kvs {
        match Rule::parse(&pair.key, &pair.value) {
            Ok(rule) => rules.push(rule),
            Err(fault) => faults.push(format!("{} is ignored: {fault}", quote(&pair.key))),
        }
    }

    output::with(|output| {
        rows.begin(output, response.header.map_or(0, |header| header.revision))?;
        rows.write(output, &rules)?;
        rows.end(output, JsonObjectBuilder::new())
    })?;
    checks::warn_about(&client.without_observer(), &rules).await?;
    if faults.is_empty() { Ok(()) } else { Err(Exit::failure(faults.join("\n"))) }
}

/// Returns whether a key range overlaps the keys that store limits.
pub(super) fn may_contain_limits(key: &[u8], range_end: &[u8]) -> bool {
    key < RULES_END && (range_end == [0] || range_end > RULES_PREFIX)
}

/// Counts the limits in a range at a revision. Returns 0 if the read fails, because the count is
/// used only for warnings.
pub(super) async fn count_in(client: &Client, key: &[u8], range_end: &[u8], revision: i64) -> i64 {
    if !may_contain_limits(key, range_end) {
        return 0;
    }
    let end = if range_end == [0] { RULES_END } else { range_end.min(RULES_END) };
    let [key, range_end] = [key.max(RULES_PREFIX), end].map(|it| it.to_vec().into());
    let request = RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
    client.range(request).await.map_or(0, |response| response.count)
}

/// Warns if there are fewer limits at revision `after` (0 for the newest) than at `before`.
pub(super) async fn warn_if_deleted(client: &Client, before: i64, after: i64) {
    let count = |revision| count_in(client, RULES_PREFIX, RULES_END, revision);
    let had = count(before).await;
    let deleted = if had > 0 { had - count(after).await } else { 0 };
    if deleted > 0 {
        let prefix = String::from_utf8_lossy(RULES_PREFIX);
        output::eprint(&format!(
            "Warning: this also deleted {}. To restore: {}\n",
            counted(deleted, "limit"),
            target::command(&format!("undo --prefix --rev={before} {prefix}"))
        ));
    }
}

fn subject(invocation: &CtlInvocation) -> Result<Subject, Exit> {
    match &invocation.arguments[..] {
        [kind, prefix] if kind == b"prefix" => Ok(Subject::Prefix(prefix.clone().into())),
        [kind, name] if kind == b"user" && !name.is_empty() => {
            String::from_utf8(name.clone()).map(Subject::User).map_err(Exit::bad_arguments)
        }
        _ => Err(Exit::bad_arguments("limit command needs `user <name>` or `prefix <prefix>`")),
    }
}

impl StreamedRow for Rule {
    fn line(&self, _: bool) -> Vec<u8> {
        let amounts: Vec<_> =
            self.limit.amounts().map(|(name, it)| format!("{name}={it}")).collect();
        format!("{}\t{}\n", self.subject, amounts.join(" ")).into_bytes()
    }

    fn json(&self) -> String {
        let object = JsonObjectBuilder::new().text("kind", self.subject.kind());
        let object = match &self.subject {
            Subject::User(name) => object.text("user", name),
            Subject::Prefix(prefix) => object.bytes("prefix", prefix),
        };
        object.with("limit", &self.limit.to_json()).end()
    }
}
