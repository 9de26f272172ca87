//! Formats the responses of several endpoints, each with its address, for the command `endpoint`.

use quorate_proto::etcdserverpb::{DowngradeInfo, HashKvResponse, StatusResponse};
use quorate_types::HumanBytes;

use super::json::{Json, Object, json};
use super::{Fields, Printable, Table, to_json};

/// Whether an endpoint is healthy.
#[derive(Clone, Debug)]
pub struct EndpointHealth {
    /// The endpoint.
    pub endpoint: String,
    /// True if the endpoint is healthy.
    pub is_healthy: bool,
    /// How long the read of the health check took.
    pub took: String,
    /// Why the endpoint is not healthy; empty if it is healthy.
    pub error: String,
}

/// The status of one endpoint.
#[derive(Clone, Debug)]
pub struct EndpointStatus {
    /// The endpoint.
    pub endpoint: String,
    /// Its response.
    pub response: StatusResponse,
}

/// The hash of an endpoint's keys.
#[derive(Clone, Debug)]
pub struct EndpointHash {
    /// The endpoint.
    pub endpoint: String,
    /// Its response.
    pub response: HashKvResponse,
}

fn lines(rows: &[Vec<String>]) -> Vec<u8> {
    rows.iter().map(|row| row.join(", ") + "\n").collect::<String>().into_bytes()
}

impl Printable for Vec<EndpointHealth> {
    /// Unhealthy endpoints are reported on standard error.
    fn simple(&self, _: bool) -> Vec<u8> {
        let mut text = String::new();
        for EndpointHealth { endpoint, took, error, .. } in self {
            if error.is_empty() {
                text += &format!("{endpoint} is healthy: successfully committed proposal: took = {took}\n");
            } else {
                eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
            }
        }
        text.into_bytes()
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::empty(hex);
        for health in self {
            fields.text("Endpoint", health.endpoint.as_bytes());
            fields.value("Health", health.is_healthy);
            fields.value("Took", &health.took);
            fields.value("Error", &health.error);
            fields.gap();
        }
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn table(&self) -> Option<Table> {
        let row = |health: &EndpointHealth| {
            let EndpointHealth { endpoint, is_healthy, took, error } = health.clone();
            vec![endpoint, is_healthy.to_string(), took, error]
        };
        Some(Table { headings: &["ENDPOINT", "HEALTH", "TOOK", "ERROR"], rows: self.iter().map(row).collect() })
    }
}

fn status_rows(found: &[EndpointStatus]) -> Vec<Vec<String>> {
    let bytes = |bytes: i64| HumanBytes(bytes.unsigned_abs()).to_string();
    let row = |EndpointStatus { endpoint, response }: &EndpointStatus| {
        let id = response.header.unwrap_or_default().member_id;
        let downgrade = response.downgrade_info.clone().unwrap_or_default();
        let unused = 100 - (response.db_size_in_use * 100).checked_div(response.db_size).unwrap_or(100);
        vec![
            endpoint.clone(),
            format!("{id:x}"),
            response.version.clone(),
            response.storage_version.clone(),
            bytes(response.db_size),
            bytes(response.db_size_in_use),
            format!("{unused}%"),
            bytes(response.db_size_quota),
            (response.leader == id).to_string(),
            response.is_learner.to_string(),
            response.raft_term.to_string(),
            response.raft_index.to_string(),
            response.raft_applied_index.to_string(),
            response.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    };
    found.iter().map(row).collect()
}

impl Printable for Vec<EndpointStatus> {
    fn simple(&self, _: bool) -> Vec<u8> {
        lines(&status_rows(self))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::empty(hex);
        for EndpointStatus { endpoint, response } in self {
            let downgrade = response.downgrade_info.clone().unwrap_or_default();
            fields.header(response.header.as_ref());
            fields.text("Version", response.version.as_bytes());
            fields.text("StorageVersion", response.storage_version.as_bytes());
            fields.value("DBSize", response.db_size);
            fields.value("DBSizeInUse", response.db_size_in_use);
            fields.value("DBSizeQuota", response.db_size_quota);
            fields.value("Leader", response.leader);
            fields.value("IsLearner", response.is_learner);
            fields.value("RaftIndex", response.raft_index);
            fields.value("RaftAppliedIndex", response.raft_applied_index);
            fields.value("Errors", format_args!("[{}]", response.errors.join(" ")));
            fields.text("Endpoint", endpoint.as_bytes());
            fields.text("DowngradeTargetVersion", downgrade.target_version.as_bytes());
            fields.value("DowngradeEnabled", downgrade.enabled);
            fields.gap();
        }
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn table(&self) -> Option<Table> {
        let headings = &[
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
        Some(Table { headings, rows: status_rows(self) })
    }
}

fn hash_rows(found: &[EndpointHash]) -> Vec<Vec<String>> {
    let row = |EndpointHash { endpoint, response }: &EndpointHash| {
        vec![endpoint.clone(), response.hash.to_string(), response.hash_revision.to_string()]
    };
    found.iter().map(row).collect()
}

impl Printable for Vec<EndpointHash> {
    fn simple(&self, _: bool) -> Vec<u8> {
        lines(&hash_rows(self))
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::empty(hex);
        for EndpointHash { endpoint, response } in self {
            fields.header(response.header.as_ref());
            fields.text("Endpoint", endpoint.as_bytes());
            fields.value("Hash", response.hash);
            fields.value("HashRevision", response.hash_revision);
            fields.gap();
        }
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn table(&self) -> Option<Table> {
        Some(Table { headings: &["ENDPOINT", "HASH", "HASH REVISION"], rows: hash_rows(self) })
    }
}

json! {
    StatusResponse {
        header "header" version "version" db_size "dbSize" leader "leader" raft_index "raftIndex" raft_term "raftTerm"
        raft_applied_index "raftAppliedIndex" errors "errors" db_size_in_use "dbSizeInUse" is_learner "isLearner"
        storage_version "storageVersion" db_size_quota "dbSizeQuota" downgrade_info "downgradeInfo"
    }
    DowngradeInfo { enabled "enabled" target_version "targetVersion" }
    HashKvResponse { header "header" hash "hash" compact_revision "compact_revision" hash_revision "hash_revision" }
}

impl Json for EndpointHealth {
    fn write(&self, out: &mut String) {
        let object = Object::new(out).always("endpoint", &self.endpoint).always("health", &self.is_healthy);
        object.always("took", &self.took).field("error", &self.error).end();
    }
}

impl Json for EndpointStatus {
    fn write(&self, out: &mut String) {
        Object::new(out).always("Endpoint", &self.endpoint).always("Status", &self.response).end();
    }
}

impl Json for EndpointHash {
    fn write(&self, out: &mut String) {
        Object::new(out).always("Endpoint", &self.endpoint).always("HashKV", &self.response).end();
    }
}
