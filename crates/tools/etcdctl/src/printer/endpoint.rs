//! Formats per-endpoint results: health, status and hashes.

use quoin_api::etcdserverpb::{HashKvResponse, StatusResponse};
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_gocompat::{json_string, quote, size};

use super::fields::{self, field};
use super::json::{self, JsonObjectBuilder};
use super::{CtlWriter, Print, Style, Table, simple};

/// The result of one endpoint's health check.
#[derive(Debug)]
pub(crate) struct HealthOutput {
    pub(crate) endpoint: String,
    pub(crate) healthy: bool,
    /// The duration of the request, or an empty string if none was sent.
    pub(crate) took: String,
    /// The reason that the endpoint is unhealthy, or an empty string if it is healthy.
    pub(crate) error: String,
}

/// The status of one endpoint.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) endpoint: String,
    pub(crate) response: StatusResponse,
}

/// The key history hash of one endpoint.
#[derive(Debug)]
pub(crate) struct EndpointHash {
    pub(crate) endpoint: String,
    pub(crate) response: HashKvResponse,
}

impl Print for Vec<HealthOutput> {
    /// Writes healthy endpoints to `output` and unhealthy ones to stderr.
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        for HealthOutput { endpoint, took, error, .. } in self {
            if error.is_empty() {
                let what = "is healthy: successfully committed proposal: took =";
                writeln!(output, "{endpoint} {what} {took}")?;
            } else {
                let what = "is unhealthy: failed to commit proposal:";
                output::eprint(&format!("{endpoint} {what} {error}\n"));
            }
        }
        Ok(())
    }

    fn fields(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        for HealthOutput { endpoint, healthy, took, error } in self {
            field(output, "Endpoint", quote(endpoint))?;
            field(output, "Health", healthy)?;
            field(output, "Took", took)?;
            field(output, "Error", error)?;
            writeln!(output)?;
        }
        Ok(())
    }

    fn json(&self, _: Style) -> String {
        let item = |health: &HealthOutput| {
            JsonObjectBuilder::new()
                .with("endpoint", &json_string(health.endpoint.as_bytes()))
                .with("health", &health.healthy.to_string())
                .with("took", &json_string(health.took.as_bytes()))
                .text("error", &health.error)
                .end()
        };
        json::array_or_null(self.iter().map(item).collect())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        let row = |health: &HealthOutput| {
            let HealthOutput { endpoint, healthy, took, error } = health;
            vec![endpoint.clone(), healthy.to_string(), took.clone(), error.clone()]
        };
        let columns = &["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
        Some(Table { columns, rows: self.iter().map(row).collect() })
    }
}

impl Print for Vec<Status> {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        simple::rows(output, &status_rows(self))
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        for Status { endpoint, response: r } in self {
            let downgrade = r.downgrade_info.clone().unwrap_or_default();
            fields::header(output, style, r.header.as_ref())?;
            field(output, "Version", quote(&r.version))?;
            field(output, "StorageVersion", quote(&r.storage_version))?;
            field(output, "DBSize", r.db_size)?;
            field(output, "DBSizeInUse", r.db_size_in_use)?;
            field(output, "DBSizeQuota", r.db_size_quota)?;
            // Always decimal, even with `--hex`.
            field(output, "Leader", r.leader)?;
            field(output, "IsLearner", r.is_learner)?;
            field(output, "RaftIndex", r.raft_index)?;
            field(output, "RaftTerm", r.raft_term)?;
            field(output, "RaftAppliedIndex", r.raft_applied_index)?;
            field(output, "Errors", format!("[{}]", r.errors.join(" ")))?;
            field(output, "Endpoint", quote(endpoint))?;
            field(output, "DowngradeTargetVersion", quote(&downgrade.target_version))?;
            field(output, "DowngradeEnabled", downgrade.enabled)?;
            writeln!(output)?;
        }
        Ok(())
    }

    fn json(&self, _: Style) -> String {
        let item = |Status { endpoint, response }: &Status| {
            let endpoint = json_string(endpoint.as_bytes());
            let status = status_json(response);
            JsonObjectBuilder::new().with("Endpoint", &endpoint).with("Status", &status).end()
        };
        json::array_or_null(self.iter().map(item).collect())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        Some(Table { columns: STATUS_COLUMNS, rows: status_rows(self) })
    }
}

const STATUS_COLUMNS: &[&str] = &[
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

fn status_rows(list: &[Status]) -> Vec<Vec<String>> {
    let row = |Status { endpoint, response: r }: &Status| {
        let member = r.header.unwrap_or_default().member_id;
        let downgrade = r.downgrade_info.clone().unwrap_or_default();
        let size = |bytes: i64| size(u64::try_from(bytes).unwrap_or(0));
        let used = r.db_size_in_use.saturating_mul(100).checked_div(r.db_size).unwrap_or(100);

        vec![
            endpoint.clone(),
            format!("{member:x}"),
            r.version.clone(),
            r.storage_version.clone(),
            size(r.db_size),
            size(r.db_size_in_use),
            format!("{}%", 100_i64.saturating_sub(used)),
            size(r.db_size_quota),
            (r.leader == member).to_string(),
            r.is_learner.to_string(),
            r.raft_term.to_string(),
            r.raft_index.to_string(),
            r.raft_applied_index.to_string(),
            r.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    };
    list.iter().map(row).collect()
}

fn status_json(r: &StatusResponse) -> String {
    let downgrade = r.downgrade_info.as_ref().map(|info| {
        JsonObjectBuilder::new()
            .bool("enabled", info.enabled)
            .text("targetVersion", &info.target_version)
            .end()
    });

    JsonObjectBuilder::new()
        .header(r.header.as_ref())
        .text("version", &r.version)
        .number("dbSize", r.db_size)
        .number("leader", r.leader)
        .number("raftIndex", r.raft_index)
        .number("raftTerm", r.raft_term)
        .number("raftAppliedIndex", r.raft_applied_index)
        .texts("errors", &r.errors)
        .number("dbSizeInUse", r.db_size_in_use)
        .bool("isLearner", r.is_learner)
        .text("storageVersion", &r.storage_version)
        .number("dbSizeQuota", r.db_size_quota)
        .with_some("downgradeInfo", downgrade)
        .end()
}

impl Print for Vec<EndpointHash> {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        simple::rows(output, &hash_rows(self))
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        for EndpointHash { endpoint, response } in self {
            fields::header(output, style, response.header.as_ref())?;
            field(output, "Endpoint", quote(endpoint))?;
            field(output, "Hash", response.hash)?;
            field(output, "HashRevision", response.hash_revision)?;
            writeln!(output)?;
        }
        Ok(())
    }

    fn json(&self, _: Style) -> String {
        let item = |EndpointHash { endpoint, response }: &EndpointHash| {
            let hash = JsonObjectBuilder::new()
                .header(response.header.as_ref())
                .number("hash", response.hash)
                .number("compact_revision", response.compact_revision)
                .number("hash_revision", response.hash_revision)
                .end();
            let endpoint = json_string(endpoint.as_bytes());
            JsonObjectBuilder::new().with("Endpoint", &endpoint).with("HashKV", &hash).end()
        };
        json::array_or_null(self.iter().map(item).collect())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        let columns = &["ENDPOINT", "HASH", "HASH REVISION"];
        Some(Table { columns, rows: hash_rows(self) })
    }
}

fn hash_rows(list: &[EndpointHash]) -> Vec<Vec<String>> {
    let row = |EndpointHash { endpoint, response }: &EndpointHash| {
        vec![endpoint.clone(), response.hash.to_string(), response.hash_revision.to_string()]
    };
    list.iter().map(row).collect()
}
