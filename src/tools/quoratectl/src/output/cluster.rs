//! Formats the responses of the commands `member`, `alarm`, `move-leader` and `downgrade`.

use prost::Message;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmResponse, AlarmType, DowngradeResponse, Member, MemberAddResponse, MemberListResponse,
    MoveLeaderResponse, ResponseHeader,
};

use super::json::{Json, Object, json};
use super::{Fields, Printable, Table, to_json};

/// A change of one member. The responses to removing, updating and promoting have the same fields.
#[derive(Clone, Debug)]
pub struct MemberChangeOutput {
    /// The id of the member.
    pub id: u64,
    /// The words for the change in the output, such as `removed from`.
    pub change: &'static str,
    /// The response.
    pub response: MemberListResponse,
}

/// The result of a leadership transfer.
#[derive(Clone, Debug)]
pub struct MoveLeaderOutput {
    /// The id of the old leader.
    pub from: u64,
    /// The id of the new leader.
    pub to: u64,
    /// The response.
    pub response: MoveLeaderResponse,
}

/// A step of a downgrade.
#[derive(Clone, Debug)]
pub struct DowngradeOutput {
    /// The name of the step: `validate`, `enable` or `cancel`.
    pub step: &'static str,
    /// The response.
    pub response: DowngradeResponse,
}

fn cluster_of(header: Option<&ResponseHeader>) -> u64 {
    header.copied().unwrap_or_default().cluster_id
}

impl Printable for MemberAddResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        let member = self.member.clone().unwrap_or_default();
        let role = if member.is_learner { " as learner" } else { "" };
        let cluster = cluster_of(self.header.as_ref());
        format!("Member {:16x} added{role} to cluster {cluster:16x}\n", member.id).into_bytes()
    }

    fn json(&self, hex: bool) -> String {
        if !hex {
            return to_json(self);
        }
        let mut text = String::new();
        let object = Object::new(&mut text).always("header", &self.header.as_ref().map(HexHeader));
        let object = object.always("member", &self.member.as_ref().map(HexMember));
        object.always("members", &hex_members(&self.members)).end();
        text
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for MemberChangeOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        let cluster = cluster_of(self.response.header.as_ref());
        format!("Member {:16x} {} cluster {cluster:16x}\n", self.id, self.change).into_bytes()
    }

    fn json(&self, hex: bool) -> String {
        members_json(&self.response, hex)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

fn member_rows(response: &MemberListResponse) -> Vec<Vec<String>> {
    let row = |member: &Member| {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.into(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    response.members.iter().map(row).collect()
}

impl Printable for MemberListResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        member_rows(self).iter().map(|row| row.join(", ") + "\n").collect::<String>().into_bytes()
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.header.as_ref(), hex);
        for member in &self.members {
            fields.id("ID", member.id);
            fields.text("Name", member.name.as_bytes());
            member.peer_ur_ls.iter().for_each(|url| fields.text("PeerURL", url.as_bytes()));
            member.client_ur_ls.iter().for_each(|url| fields.text("ClientURL", url.as_bytes()));
            fields.value("IsLearner", member.is_learner);
            fields.gap();
        }
        Some(fields)
    }

    fn json(&self, hex: bool) -> String {
        members_json(self, hex)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        let headings = &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some(Table { headings, rows: member_rows(self) })
    }
}

impl Printable for AlarmResponse {
    fn simple(&self, _: bool) -> Vec<u8> {
        let line = |alarm: &AlarmMember| format!("memberID:{} alarm:{}\n", alarm.member_id, alarm_name(alarm));
        self.alarms.iter().map(line).collect::<String>().into_bytes()
    }

    fn fields(&self, hex: bool) -> Option<Fields> {
        let mut fields = Fields::new(self.header.as_ref(), hex);
        for alarm in &self.alarms {
            fields.id("MemberID", alarm.member_id);
            fields.value("AlarmType", alarm_name(alarm));
            fields.gap();
        }
        Some(fields)
    }

    fn json(&self, _: bool) -> String {
        to_json(self)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The alarm's name, or its number if it is unknown.
pub fn alarm_name(alarm: &AlarmMember) -> String {
    AlarmType::try_from(alarm.alarm).map_or_else(|_| alarm.alarm.to_string(), |kind| kind.as_str_name().into())
}

impl Printable for MoveLeaderOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        format!("Leadership transferred from {:x} to {:x}\n", self.from, self.to).into_bytes()
    }

    fn json(&self, _: bool) -> String {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Printable for DowngradeOutput {
    fn simple(&self, _: bool) -> Vec<u8> {
        format!("Downgrade {} success, cluster version {}\n", self.step, self.response.version).into_bytes()
    }

    fn json(&self, _: bool) -> String {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

json! {
    Member {
        id "ID" name "name" peer_ur_ls "peerURLs" client_ur_ls "clientURLs" is_learner "isLearner"
    }
    MemberAddResponse { header "header" member "member" members "members" }
    MemberListResponse { header "header" members "members" }
    AlarmMember { member_id "memberID" alarm "alarm" }
    AlarmResponse { header "header" alarms "alarms" }
    MoveLeaderResponse { header "header" }
    DowngradeResponse { header "header" version "version" }
}

fn members_json(response: &MemberListResponse, hex: bool) -> String {
    if !hex {
        return to_json(response);
    }
    let mut text = String::new();
    let object = Object::new(&mut text).always("header", &response.header.as_ref().map(HexHeader));
    object.always("members", &hex_members(&response.members)).end();
    text
}

fn hex_members(members: &[Member]) -> Vec<HexMember<'_>> {
    members.iter().map(HexMember).collect()
}

/// A header with ids as hex, for `--hex`.
struct HexHeader<'a>(&'a ResponseHeader);

impl Json for HexHeader<'_> {
    fn write(&self, out: &mut String) {
        let object = Object::new(out).always("cluster_id", &format!("{:x}", self.0.cluster_id));
        let object = object.always("member_id", &format!("{:x}", self.0.member_id));
        object.field("revision", &self.0.revision).field("raft_term", &self.0.raft_term).end();
    }
}

/// A member with its id as hex, for `--hex`.
struct HexMember<'a>(&'a Member);

impl Json for HexMember<'_> {
    fn write(&self, out: &mut String) {
        let Member { id, name, peer_ur_ls, client_ur_ls, is_learner } = self.0;
        let object =
            Object::new(out).always("ID", &format!("{id:x}")).field("name", name).field("peerURLs", peer_ur_ls);
        object.field("clientURLs", client_ur_ls).field("isLearner", is_learner).end();
    }
}
