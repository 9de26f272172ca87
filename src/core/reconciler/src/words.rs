//! Tells the operator why a member does not serve, and which command decides.

use quorate_member::MemberConfig;
use quorate_member::inner::CHOOSE;
use quorate_member::inner::data_dir::{DbFile, LOCK, Listing, UNFINISHED};

use crate::decide::{Fault, Reason, Unusable, WayOut};
use crate::look::Own;
use crate::look::peers::Around;

/// What to do about a member that cannot heal itself.
pub const BY_HAND: &str = "If a majority runs, remove this member from the cluster, add it again, and start it with an empty \
    directory, without --auto-join and with --initial-cluster-state=existing. If the majority is lost for good, go on from a \
    sound member with --force-new-cluster. If the cluster was restored while an old member still ran, stop all members and \
    restore again";

/// The command for a cluster that has lost its quorum.
pub fn way_out(own: Own<'_>, way: WayOut) -> String {
    let command = match way {
        WayOut::ContinueFrom => {
            format!("set continueFrom in the desired state to the member {} and a new token", own.config.name)
        }
        WayOut::Force => "start this member, and no other, with --force-new-cluster".to_owned(),
        WayOut::Restore => {
            "go on from a member that has its data (--force-new-cluster, or continueFrom in the desired \
            state), or run `quorateutl snapshot restore`"
                .to_owned()
        }
    };
    format!("If the other members are lost for good, {command} (docs/data-safety.md){}", used_flag(own))
}

fn used_flag(own: Own<'_>) -> &'static str {
    match own.config.force_new_cluster && own.record.has_used_flag {
        true => ". --force-new-cluster was used up by an earlier start: start once without it, and then with it",
        false => "",
    }
}

/// The sentences for `reason`. `archive` is the archive's response.
pub fn reason(own: Own<'_>, around: &Around, archive: &str, reason: Reason, way: WayOut) -> String {
    let (url, way_out) = (|index: usize| &around.responses[index].0, way_out(own, way));
    let compared = |index: usize| match around.lineage(index) {
        Some(theirs) => {
            let why = own.lineage.conflict(&theirs).map_or_else(String::new, |why| format!(", and {why}"));
            format!("it has {theirs}, this member has {}{why}", own.lineage)
        }
        None => "it may be restarting".to_owned(),
    };
    let choose = match way {
        WayOut::ContinueFrom => {
            "Nothing was replaced. Empty the volumes of the side that you give up. If that side is gone, \
            name this member in continueFrom, with a new token"
        }
        WayOut::Force | WayOut::Restore => &format!("{CHOOSE}{}", used_flag(own)),
    };
    match reason {
        Reason::NoCluster => format!("A bootstrap waits until all members in --initial-cluster run. {way_out}"),
        Reason::Stranger(index) => format!(
            "the cluster at {} has no member with a name and a URL from --initial-cluster. To join it, name one of its members \
             there. Otherwise remove this address from that cluster, with `quoratectl member remove`",
            url(index)
        ),
        Reason::ArchiveHasData => archive.to_owned(),
        Reason::Vanished => format!(
            "the data of this member disappeared while it ran, so it bootstraps no empty cluster. Bring the data back, or run \
             `quorateutl snapshot restore`. To begin empty, stop all members and remove {}",
            own.config.member_dir().display()
        ),
        Reason::NothingToForce => {
            "--force-new-cluster needs the data of a member, and there is no log here. Remove that flag".to_owned()
        }
        Reason::Clone => format!(
            "these files belong to the member at {}, and this process is not reached there; it advertises {}. Attach the right \
             volume. To make a separate cluster from a clone, start it once with --force-new-cluster, and run `quoratectl \
             member update` against it. If the member {:x} has really moved, update its peer URLs in its cluster{}",
            own.listing().map(|own| own.peer_urls.join(",")).unwrap_or_default(),
            own.config.advertise_peer_urls.join(","),
            own.id,
            used_flag(own)
        ),
        Reason::InTheWay(index) | Reason::Outvoted(index) => {
            // No leader has term 1, so this member has never served.
            let if_new = match own.lineage.end().1 {
                ..=1 => {
                    "If this member is new, check whether its --initial-cluster or --initial-cluster-token differs from theirs. "
                }
                _ => "",
            };
            format!("the cluster at {} serves another lineage: {}. {if_new}{choose}", url(index), compared(index))
        }
        Reason::NotContained(index) => {
            format!(
                "the cluster at {} is not proven to contain this member's data: {}. {choose}",
                url(index),
                compared(index)
            )
        }
        Reason::AwaitsQuorum => "this member is to go on alone, unless a quorum of its cluster responds".to_owned(),
        Reason::Unreached => {
            "--force-new-cluster has no effect while a quorum of this cluster responds. Remove that flag, or \
            stop the other members. If this is a clone, give it its own --initial-advertise-peer-urls"
                .to_owned()
        }
        Reason::SecondSurvivor(index) => {
            format!("the member at {} has --force-new-cluster too. Remove that flag from one of the two", url(index))
        }
        Reason::NoVoter => "continueFrom names this member, but it is no voter, and may lack most of the data. Name a \
            voter, with a new token"
            .to_owned(),
        Reason::AwaitsSurvivor => {
            format!("the member that continueFrom names has not gone on yet. Start it. {way_out}")
        }
        Reason::Incurable(Fault::Database { has_company: false }) => {
            "the other voters are too few for a majority".to_owned()
        }
        Reason::Incurable(Fault::Database { .. }) => "--auto-repair is off".to_owned(),
        Reason::Incurable(Fault::Log | Fault::Removed) => "its log is not whole, and --auto-join is not set".to_owned(),
    }
}

/// The sentences for a data directory on which no member can start.
pub fn unusable(config: &MemberConfig, why: &Unusable) -> String {
    let (data_dir, db, wal_dir) = (config.data_dir.display(), config.snap_dir().join("db"), config.wal_path());
    match why {
        Unusable::MemberAndProxy => "invalid datadir; both member and proxy directories exist".to_owned(),
        Unusable::SnapshotBesideData => format!(
            "{} is a snapshot, but this member's data are in quorate.redb and its log. Move the snapshot out of the \
             directory. To restore it, also move `member` away, and run `quorateutl snapshot restore`. If it was copied over \
             that name, it has replaced the database too, which only peers can repair",
            db.display()
        ),
        Unusable::SecondLog => format!(
            "{data_dir} was restored with its log in member/wal, but --wal-dir {} has another log, which would undo the \
             restore. Move that one away",
            wal_dir.display()
        ),
        Unusable::OnlyCopy => format!(
            "{} is a database of Quorate, but quorate.redb and the log are missing. Move `member` away, and make a new \
             member from the file: quorateutl snapshot restore FILE --skip-hash-check --data-dir {data_dir}",
            db.display()
        ),
        Unusable::FailedRestore(original) => format!(
            "there is no member, but the originals of a conversion are still in {}, and etcdutl restores nothing \
             beside them. Move them out of the data directory. Then restore again, or start an empty cluster",
            original.display()
        ),
        Unusable::Etcd(file) => format!(
            "{}: this data directory belongs to etcd and was left untouched. Start with --convert, or run `quorateutl \
             convert --data-dir {data_dir}{}`, to turn it into one of Quorate with all its keys, also those of the v2 API. \
             In a cluster of etcd 3.4 or older, stop all members first",
            file.as_ref().unwrap_or(&db).display(),
            config.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", dir.display())).unwrap_or_default()
        ),
    }
}

/// Warns of unknown names in the data directory, as etcd does.
pub fn warn_of_strays(config: &MemberConfig, found: &Listing) {
    // `fixtures` has generated certificates.
    let known = ["member", "proxy", "fixtures", LOCK, UNFINISHED, "member.quorate"];
    for filename in
        found.names.iter().filter(|name| !known.contains(&name.as_str()) && !name.starts_with("member.etcd"))
    {
        tracing::warn!(filename, data_dir = %config.data_dir.display(), "found invalid file under data directory");
    }
}

/// Tells how to do without a repair, for a directory that lacks `quorate.redb`.
pub fn warn_of_second_name(config: &MemberConfig, found: &Listing) {
    if found.db == DbFile::Redb && found.segment.is_some() {
        tracing::warn!(
            file = %config.snap_dir().join("db").display(),
            "quorate.redb is missing, but its second name is there; `ln db quorate.redb` would bring it back"
        );
    }
}
