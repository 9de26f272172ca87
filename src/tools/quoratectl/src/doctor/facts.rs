//! Everything that an examination has found, before it is judged.

use quorate_proto::etcdserverpb::Member;
use quorate_runtime::clock::WallTime;
use quorate_tls::Validity;

use super::look::Look;

/// Why there are no responses from a member's client URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Absence {
    /// It was added, and has not told the cluster its URL yet.
    NotStarted,
    /// There is no connection, for this reason.
    Unreachable(String),
    /// The kernel accepts connections, and the process does not respond.
    Silent,
    /// A member of another cluster responds there, or another member.
    Foreign,
    /// It serves only its health and one metric, while it repairs its database (true) or waits to join.
    Healing { is_repair: bool },
}

/// Something that a client without a login and without a certificate can do from the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Door {
    /// Use the keys.
    Keys,
    /// Use the keys of the v2 API, although those of v3 are closed.
    V2Keys,
    /// Take profiles.
    Profiles,
    /// Listen to passwords and values.
    PlainText,
    /// Talk to the peer port.
    Peers,
}

/// How a member's hash compares with that of most voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashVerdict {
    /// Equal at this revision.
    Agrees(i64),
    /// Different at this revision.
    Differs(i64),
    /// They could not be compared, for this reason.
    Unknown(String),
}

/// One member, or an endpoint whose member is unknown.
#[derive(Clone, Debug)]
pub struct MemberFacts {
    /// Its entry in the list of members. The name is never empty, and the id is 0 if it is unknown.
    pub listed: Member,
    /// The URL at which it was asked.
    pub endpoint: String,
    /// Its responses at the beginning and at the end of the sample.
    pub looks: Result<[Look; 2], Absence>,
    /// True if its peer port responds, or at least makes a handshake.
    pub has_peer_port: bool,
    /// False if it has a leader, and a linearizable read has timed out.
    pub serves_reads: bool,
    /// The certificates that its ports have shown, by the flag that names them.
    pub certificates: Vec<(&'static str, Validity)>,
    /// Its open doors.
    pub doors: Vec<Door>,
    /// `None` if its hash was not asked for.
    pub hash: Option<HashVerdict>,
}

impl MemberFacts {
    /// A member about which only this is known so far.
    pub fn new(listed: Member, endpoint: String, look: Result<Look, Absence>) -> Self {
        let looks = look.map(|look| [look.clone(), look]);
        let (certificates, doors) = (Vec::new(), Vec::new());
        Self { listed, endpoint, looks, has_peer_port: false, serves_reads: true, certificates, doors, hash: None }
    }

    /// Its newest responses.
    pub fn look(&self) -> Option<&Look> {
        self.looks.as_ref().ok().map(|[_, last]| last)
    }

    /// Its name.
    pub fn name(&self) -> String {
        self.listed.name.clone()
    }

    /// True if it responds, and knows a leader.
    pub fn has_leader(&self) -> bool {
        self.look().is_some_and(Look::has_leader)
    }

    /// The mean seconds of a sync of its log: during the sample, or else since its start.
    pub fn sync_secs(&self) -> Option<f64> {
        let [first, last] = self.looks.as_ref().ok()?.each_ref().map(Look::syncs);
        let (count, secs) = if last.0 > first.0 { (last.0 - first.0, last.1 - first.1) } else { last };
        (count > 0.0).then(|| secs / count)
    }
}

/// The result of an examination.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The time of this machine.
    pub now: WallTime,
    /// The members by name.
    pub members: Vec<MemberFacts>,
    /// True if `members` is the cluster's own list. Otherwise it has the user's endpoints.
    pub is_listed: bool,
    /// The user's endpoints that lead to no member of the list, and why.
    pub strays: Vec<(String, Absence)>,
    /// True if a member has demanded a login that the doctor does not have.
    pub lacks_login: bool,
    /// The user's own certificates, by their flags.
    pub own_certificates: Vec<(&'static str, Validity)>,
}

impl Facts {
    /// A learner holds no election, so it names its last leader for ever. That counts only if a voter has a leader too, or
    /// if most voters run and this machine cannot ask them. If no voter is known, it counts while they are connected.
    pub fn doubt_learners(&mut self) {
        let unasked =
            self.voters().filter(|voter| voter.has_peer_port && matches!(voter.looks, Err(Absence::Unreachable(_))));
        let voters = self.voters().count();
        if self.voters().any(MemberFacts::has_leader) || unasked.count() > voters / 2 {
            return;
        }
        for look in self.members.iter_mut().flat_map(|member| member.looks.iter_mut().flatten()) {
            look.has_stale_leader |= look.is_learner() && (voters > 0 || look.has_lost_its_leader());
        }
    }

    /// The members that respond, each with its newest responses.
    pub fn responding(&self) -> impl Iterator<Item = (&MemberFacts, &Look)> + Clone {
        self.members.iter().filter_map(|member| Some((member, member.look()?)))
    }

    /// The members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &MemberFacts> + Clone {
        self.members.iter().filter(|member| !member.listed.is_learner)
    }

    /// The member that leads in the highest term, if it responds.
    pub fn leader(&self) -> Option<&MemberFacts> {
        self.responding().filter(|(_, look)| look.leads()).max_by_key(|(_, look)| look.term()).map(|(member, _)| member)
    }

    /// The name of the member `id`.
    pub fn name_of(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.listed.id == id);
        member.map_or_else(|| format!("member {id:x}"), MemberFacts::name)
    }

    /// The time of this machine, in seconds since 1970.
    pub fn now_secs(&self) -> f64 {
        self.now.unix_nanos() as f64 / 1e9
    }

    /// True if `member` has not applied at the end of the sample what was committed at its beginning.
    pub fn is_behind(&self, member: &MemberFacts) -> bool {
        let committed = self.members.iter().filter_map(|other| Some(other.looks.as_ref().ok()?[0].committed())).max();
        member.look().is_some_and(|look| Some(look.applied()) < committed)
    }

    /// True if `member` is behind, and most snapshots that were sent to it have failed there.
    pub fn loses_snapshots(&self, member: &MemberFacts) -> bool {
        let count = |look: &Look, outcome: &str| -> f64 {
            let name = format!("etcd_network_snapshot_receive_{outcome}");
            look.metrics.series(&name).iter().map(|sender| sender.value).sum()
        };
        self.is_behind(member) && member.look().is_some_and(|look| count(look, "failures") > count(look, "success"))
    }
}
