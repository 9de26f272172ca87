//! Reads series that were put together by hand: with overlapping, missing, damaged and contradicting pieces.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime_tokio::TokioRuntime;
use quorate_types::{ClusterId, MemberId};

use crate::names::{PieceName, SeriesId, Stamp, Turn};
use crate::{
    Archive, Backlog, Catalog, Fingerprint, Flaw, Identity, Location, Owner, Point, Record, RecordKind, Records,
    Series, format,
};

/// A log whose entry `n` makes revision `n`, at the second `n`. From the entry `forks_at` on it has other requests.
#[derive(Clone, Copy)]
struct Log {
    forks_at: u64,
}

const LOG: Log = Log { forks_at: u64::MAX };

impl Log {
    fn record(self, index: u64) -> Record {
        let data = Bytes::from(format!("request {index} {}", index >= self.forks_at));
        Record { index, term: 1, revision: index.cast_signed(), time_ms: index * 1000, kind: RecordKind::Request, data }
    }

    fn stamp(self, index: u64) -> Stamp {
        let record = self.record(index);
        let fingerprint = Fingerprint::default().then(&record);
        Stamp { index, fingerprint, revision: record.revision, time_ms: record.time_ms, writer: MemberId(1) }
    }

    /// Writes a piece, and adds it to `series`. `change` may damage it.
    async fn write(self, archive: &Archive, series: &mut Series, range: RangeInclusive<u64>, change: fn(&mut Vec<u8>)) {
        let name = PieceName { first: *range.start(), last: self.stamp(*range.end()) };
        let mut body = self.stamp(name.first - 1).fingerprint.0.to_be_bytes().to_vec();
        range.for_each(|index| self.record(index).encode(&mut body));
        let path = format!("{}/{name}", series.id.changes());
        let mut object = format::seal(&path, &[body.into()]).to_vec();
        change(&mut object);
        archive.put(&path, object.into()).await.unwrap();
        series.pieces.push(name);
        series.pieces.sort_unstable();
    }

    /// A series with a snapshot at the first entry of `range`, and one piece.
    async fn series(self, archive: &Archive, number: u32, range: RangeInclusive<u64>) -> Series {
        let (id, snapshots) = (SeriesId { number, salt: 0 }, vec![self.stamp(*range.start())]);
        let mut series =
            Series { id, cluster: ClusterId(1), turn: id.first_turn(), snapshots, pieces: Vec::new(), head: None };
        self.write(archive, &mut series, range, |_| {}).await;
        series
    }
}

fn with_archive(test: impl AsyncFnOnce(Archive)) {
    let dir = tempfile::tempdir().unwrap();
    TokioRuntime::run(1, async |rt| test(Archive::open(&rt, &Location::Dir(dir.path().into())).unwrap()).await);
}

/// The last entry that can be read, and the error after it.
async fn read(archive: &Archive, series: &Series) -> (u64, String) {
    let (mut records, mut last) = (Records::after(archive, series, series.snapshots[0]), series.snapshots[0].index);
    loop {
        match records.next().await {
            Ok(Some(record)) => assert_eq!(record, LOG.record(last + 1)),
            Ok(None) => return (last, String::new()),
            Err(error) => return (last, error.to_string()),
        }
        last += 1;
    }
}

#[test]
fn pieces_may_overlap_and_make_up_for_damage_but_must_agree() {
    with_archive(async |archive| {
        let mut series = LOG.series(&archive, 1, 2..=5).await;
        LOG.write(&archive, &mut series, 10..=12, |_| {}).await;
        assert_eq!(
            read(&archive, &series).await,
            (5, "a piece of the archive is missing: none has the entries 6 to 9".into())
        );
        assert_eq!(series.holes(), [(6, 9)]);

        LOG.write(&archive, &mut series, 6..=9, |object| object[20] ^= 1).await;
        assert!(matches!(read(&archive, &series).await, (5, error) if error.contains("wrong checksum")));

        LOG.write(&archive, &mut series, 4..=11, |_| {}).await;
        assert_eq!(read(&archive, &series).await, (12, String::new()));

        Log { forks_at: 8 }.write(&archive, &mut series, 6..=10, |_| {}).await;
        assert!(
            matches!(read(&archive, &series).await, (7, error) if error.contains("two clusters") && error.contains("entry 8"))
        );
    });
}

#[test]
fn a_state_is_taken_only_from_a_series_that_no_other_log_competes_with() {
    with_archive(async |archive| {
        let chosen = async |series: &[&Series], point| {
            let catalog = Catalog { series: series.iter().copied().cloned().collect() };
            catalog
                .choose(&archive, point, "", None)
                .await
                .map(|(series, _)| series.id.number)
                .map_err(|error| error.to_string())
        };
        let (first, twin) = (LOG.series(&archive, 1, 2..=10).await, LOG.series(&archive, 2, 5..=12).await);
        assert_eq!(chosen(&[&first, &twin], Point::Revision(3)).await, Ok(1));
        assert_eq!(chosen(&[&first, &twin], Point::Revision(7)).await, Ok(2));
        assert_eq!(chosen(&[&first, &twin], Point::Latest).await, Ok(2));

        let forced = Log { forks_at: 5 }.series(&archive, 3, 5..=8).await;
        assert_eq!(chosen(&[&first, &forced], Point::Revision(3)).await, Ok(1));
        for point in [Point::Revision(7), Point::Time(7000), Point::Latest] {
            assert!(chosen(&[&first, &forced], point).await.unwrap_err().contains("two clusters"), "{point:?}");
        }

        let after_a_gap = LOG.series(&archive, 4, 20..=30).await;
        assert_eq!(chosen(&[&first, &after_a_gap], Point::Time(30_000)).await, Ok(4));
        for point in [Point::Revision(15), Point::Time(15_000)] {
            let error = chosen(&[&first, &after_a_gap], point).await.unwrap_err();
            assert!(
                error.contains("gap") && error.contains("revision 10 at") && error.contains("revision 20 at"),
                "{error}"
            );
        }
    });
}

/// A series up to entry 10, and a fork without a snapshot that began a term at entry 6 and was last seen at `fork_seen_ms`.
/// If the volumes were copied while they were in use, the first series has stayed in its term.
async fn rolled_back(archive: &Archive, has_stayed_in_its_term: bool, fork_seen_ms: u64) -> [Series; 2] {
    let (mut abandoned, fork) = (LOG.series(archive, 1, 2..=5).await, Log { forks_at: 6 });
    LOG.write(archive, &mut abandoned, 6..=10, |_| {}).await;
    let head = Some(Stamp { time_ms: fork_seen_ms, ..fork.stamp(8) });
    let bare = Series { snapshots: Vec::new(), head, ..fork.series(archive, 2, 5..=8).await };
    for (series, request) in [(&abandoned, (!has_stayed_in_its_term).then_some(77)), (&bare, Some(78))] {
        let mut lineage = quorate_types::lineage::Lineage::begin(1, 1, 0);
        lineage.note(2, 2, 76);
        if let Some(request) = request {
            lineage.reach(5, 2);
            lineage.note(6, 3, request);
        }
        let path = format!("{}/1", series.id.lineages());
        archive.put(&path, format::seal(&path, &[lineage.encode().into()])).await.unwrap();
    }
    [abandoned, bare]
}

#[test]
fn a_fork_without_a_snapshot_keeps_the_abandoned_lineage_from_being_the_latest() {
    for (has_stayed_in_its_term, fork_seen_ms) in [(false, 60_000), (true, 60_000), (false, 1), (true, 1)] {
        with_archive(async |archive| {
            let [abandoned, bare] = rolled_back(&archive, has_stayed_in_its_term, fork_seen_ms).await;
            let catalog = Catalog { series: vec![abandoned.clone(), bare.clone()] };
            assert_eq!(catalog.all_flaws(&archive, None).await.unwrap(), [Flaw::Useless { series: bare.id }]);
            let exact = [Point::Revision(7), Point::Revision(10), Point::Index(6), Point::Time(9000)];
            for point in [Point::Latest, Point::LastWhole].into_iter().chain(exact) {
                assert_refused(choice(&archive, &[&abandoned, &bare], point, "").await, "add --series 1-");
                assert_eq!(choice(&archive, &[&abandoned, &bare], point, "1-00000000").await, Ok(1));
            }
            for (revision, point) in [(4, Point::Revision(4)), (5, Point::Index(5))] {
                assert_eq!(catalog.choose(&archive, Point::Revision(revision), "", None).await.unwrap().1, point);
            }
        });
    }
}

#[test]
fn a_revision_that_only_the_abandoned_lineage_has_needs_its_series() {
    with_archive(async |archive| {
        let [abandoned, bare] = rolled_back(&archive, false, 60_000).await;
        let fork = Series { snapshots: vec![Log { forks_at: 6 }.stamp(7)], ..bare.clone() };
        let unnamed = Series { cluster: ClusterId(0), ..bare.clone() };
        let without_order = Series { turn: abandoned.turn, ..bare };
        for newer in [&fork, &unnamed, &without_order] {
            assert_refused(choice(&archive, &[&abandoned, newer], Point::Revision(10), "").await, "add --series 1-");
        }
        assert_refused(choice(&archive, &[&abandoned, &fork], Point::Latest, "").await, "2-00000000 was written last");
    });
}

#[test]
fn a_rollback_that_was_undone_is_no_obstacle_whatever_its_clock_and_length() {
    with_archive(async |archive| {
        let [mut continued, mut bare] = rolled_back(&archive, false, 60_000).await;
        Log { forks_at: 6 }.write(&archive, &mut bare, 9..=30, |_| {}).await;
        continued.turn = Turn { number: 2, count: 1 };
        for point in [Point::Latest, Point::Revision(7)] {
            assert_eq!(choice(&archive, &[&bare, &continued], point, "").await, Ok(1));
        }
        assert_eq!(Catalog { series: vec![bare, continued] }.all_flaws(&archive, None).await.unwrap(), []);
    });
}

#[test]
fn a_turn_is_recorded_only_for_a_series_that_is_not_the_only_last_one() {
    with_archive(async |archive| {
        let [first, twin, second, third] =
            [(1, 9), (1, 0), (2, 0), (3, 0)].map(|(number, salt)| SeriesId { number, salt });
        for (series, all, expected) in [
            (first, &[first][..], None),
            (twin, &[first, twin], Some("1-1-1-00000000")),
            (second, &[first, twin, second], None),
            (first, &[first, twin, second], Some("2-1-1-00000009")),
            (first, &[first, twin, second], None),
            (second, &[second], Some("2-2-2-00000000")),
            (third, &[first, twin, second, third], None),
        ] {
            let name = crate::order::Order::read(&archive).await.unwrap().claim(series, all.iter().copied());
            assert_eq!(name.map(|name| name.to_string()).as_deref(), expected);
            if let Some(path) = name.map(|name| format!("order/{name}")) {
                archive.put(&path, format::seal(&path, &[])).await.unwrap();
            }
        }
    });
}

#[test]
fn an_older_series_without_a_name_is_no_obstacle_whatever_its_salt() {
    with_archive(async |archive| {
        let mut older = Series { cluster: ClusterId(0), ..LOG.series(&archive, 1, 2..=10).await };
        older.id.salt = 9;
        let newer = Series { turn: Turn { number: 1, count: 1 }, ..LOG.series(&archive, 1, 8..=20).await };
        assert_eq!(choice(&archive, &[&newer, &older], Point::Latest, "").await, Ok(1));
    });
}

#[test]
fn two_series_with_one_number_are_of_one_log_only_if_they_name_one_lineage() {
    with_archive(async |archive| {
        let mut earlier = LOG.series(&archive, 1, 2..=10).await;
        (earlier.id.salt, earlier.pieces) = (9, Vec::new());
        LOG.write(&archive, &mut earlier, 2..=10, |_| {}).await;
        let later = LOG.series(&archive, 1, 20..=30).await;
        assert!(!later.shares_log_with(&earlier, &archive).await.unwrap());
        let mut lineage = quorate_types::lineage::Lineage::begin(1, 1, 0);
        lineage.note(2, 2, 77);
        for series in [&earlier, &later] {
            let path = format!("{}/1", series.id.lineages());
            archive.put(&path, format::seal(&path, &[lineage.encode().into()])).await.unwrap();
        }
        assert_eq!(choice(&archive, &[&later, &earlier], Point::Latest, "").await, Ok(1));
        // After a rollback of all volumes the shorter series is the newer one, whatever its salt.
        lineage.note(6, 3, 78);
        for salt in [9, 0] {
            earlier.id.salt = salt;
            for (salt, of_series) in [(salt, lineage.clone()), (9 - salt, lineage.up_to(5))] {
                let path = format!("{}/2", SeriesId { salt, ..earlier.id }.lineages());
                archive.put(&path, format::seal(&path, &[of_series.encode().into()])).await.unwrap();
            }
            let later = Series { id: SeriesId { salt: 9 - salt, ..later.id }, ..later.clone() };
            assert!(!later.shares_log_with(&earlier, &archive).await.unwrap());
        }
    });
}

#[test]
fn a_series_without_pieces_is_compared_by_its_snapshot() {
    with_archive(async |archive| {
        let bare = async |log: Log, number| Series { pieces: Vec::new(), ..log.series(&archive, number, 5..=5).await };
        let (same, forked) = (bare(LOG, 1).await, bare(Log { forks_at: 5 }, 2).await);
        let (after_a_gap, around) = (LOG.series(&archive, 3, 20..=30).await, LOG.series(&archive, 4, 2..=10).await);
        assert_eq!(choice(&archive, &[&same, &after_a_gap], Point::Latest, "").await, Ok(3));
        assert_eq!(choice(&archive, &[&same, &around], Point::Latest, "").await, Ok(4));
        assert_refused(choice(&archive, &[&forked, &around], Point::Latest, "").await, "two clusters");
    });
}

#[test]
fn a_series_that_ends_in_a_hole_of_another_is_compared_before_the_hole() {
    with_archive(async |archive| {
        let holed = async |log: Log, number| {
            let mut series = log.series(&archive, number, 5..=8).await;
            log.write(&archive, &mut series, 20..=30, |_| {}).await;
            series.snapshots.push(log.stamp(25));
            series
        };
        let shares = async |one: &Series, other: &Series| one.shares_log_with(other, &archive).await.unwrap();
        let (same, forked) = (holed(LOG, 4).await, holed(Log { forks_at: 5 }, 5).await);
        let whole = LOG.series(&archive, 1, 2..=10).await;
        let mut also_holed = LOG.series(&archive, 2, 2..=6).await;
        LOG.write(&archive, &mut also_holed, 9..=10, |_| {}).await;
        for first in [&whole, &also_holed] {
            assert_eq!((shares(first, &same).await, shares(first, &forked).await), (true, false));
        }
        // The last common entry is 6, where only the shorter series has the end of a piece.
        assert!(!shares(&also_holed, &holed(Log { forks_at: 6 }, 6).await).await);
        let mut damaged = Series { id: SeriesId { number: 3, salt: 0 }, pieces: Vec::new(), ..whole.clone() };
        LOG.write(&archive, &mut damaged, 2..=10, |object| object[20] ^= 1).await;
        assert!(!shares(&damaged, &forked).await);
        assert!(shares(&damaged, &Series { pieces: same.pieces[1..].to_vec(), ..same.clone() }).await);
    });
}

/// The number of the series that has `point`, or the refusal.
async fn choice(archive: &Archive, series: &[&Series], point: Point, named: &str) -> Result<u32, String> {
    let catalog = Catalog { series: series.iter().copied().cloned().collect() };
    catalog
        .choose(archive, point, named, None)
        .await
        .map(|(series, _)| series.id.number)
        .map_err(|error| error.to_string())
}

#[track_caller]
fn assert_refused(choice: Result<u32, String>, words: &str) {
    assert!(choice.as_ref().is_err_and(|error| error.contains(words)), "{choice:?}");
}

#[test]
fn a_time_after_the_end_is_refused_unless_the_head_confirms_it() {
    with_archive(async |archive| {
        let mut series = LOG.series(&archive, 1, 2..=10).await;
        assert_refused(choice(&archive, &[&series], Point::Time(10_001), "").await, "last state is revision 10 at");
        series.head = Some(Stamp { time_ms: 50_000, ..LOG.stamp(10) });
        assert_eq!(choice(&archive, &[&series], Point::Time(50_000), "").await, Ok(1));
        assert_refused(choice(&archive, &[&series], Point::Time(50_001), "").await, "ends before");
    });
}

#[test]
fn an_earlier_state_is_never_passed_off_as_the_last_one() {
    with_archive(async |archive| {
        let whole = LOG.series(&archive, 1, 2..=10).await;
        let useless = Series { snapshots: Vec::new(), ..LOG.series(&archive, 2, 11..=20).await };
        let shortened = Series { head: Some(LOG.stamp(12)), ..whole.clone() };
        let cut = Series { snapshots: vec![LOG.stamp(10)], pieces: Vec::new(), ..whole.clone() };
        let mut holed = whole.clone();
        LOG.write(&archive, &mut holed, 12..=13, |_| {}).await;
        for series in [&[&whole, &useless][..], &[&shortened], &[&cut], &[&holed]] {
            assert_refused(choice(&archive, series, Point::Latest, "").await, " is revision 10 at");
            assert_eq!(choice(&archive, series, Point::Revision(10), "").await, Ok(1));
            assert_eq!(choice(&archive, series, Point::LastWhole, "").await, Ok(1));
        }
        let later = LOG.series(&archive, 3, 30..=31).await;
        let flaws = Catalog { series: vec![whole, useless, later] }.flaws(None);
        let (before, after) = (LOG.stamp(10).into(), LOG.stamp(30).into());
        let series = SeriesId { number: 2, salt: 0 };
        assert_eq!(flaws, [Flaw::Useless { series }, Flaw::Gap { cluster: ClusterId(1), before, after }]);
        let touched = [(2, 10), (10, 11), (29, 31), (30, 31)].map(|(from, to)| flaws[1].touches(from, to));
        assert_eq!(touched, [false, true, true, false]);
    });
}

#[test]
fn a_series_without_a_snapshot_is_a_flaw_unless_others_have_its_states() {
    with_archive(async |archive| {
        let (first, third) = (LOG.series(&archive, 1, 2..=10).await, LOG.series(&archive, 3, 10..=12).await);
        let twin = Series { snapshots: Vec::new(), ..LOG.series(&archive, 2, 5..=8).await };
        let empty = Series { pieces: Vec::new(), ..twin.clone() };
        let flaws = |series: &[&Series]| Catalog { series: series.iter().copied().cloned().collect() }.flaws(None);
        assert_eq!((flaws(&[&first, &twin]), flaws(&[&first, &empty, &third])), (vec![], vec![]));
        assert_eq!(flaws(&[&empty, &third]), [Flaw::Useless { series: empty.id }]);
        assert_refused(choice(&archive, &[&first, &empty], Point::Latest, "").await, "before it is revision 10 at");
    });
}

#[test]
fn a_fork_is_named_after_the_new_log_has_overtaken_the_old_one() {
    with_archive(async |archive| {
        let old = LOG.series(&archive, 1, 2..=10).await;
        let flaws = async |later| Catalog { series: vec![old.clone(), later] }.all_flaws(&archive, None).await.unwrap();
        assert_eq!(flaws(LOG.series(&archive, 2, 5..=20).await).await, []);
        let forced = Log { forks_at: 5 }.series(&archive, 3, 5..=20).await;
        assert!(matches!(flaws(forced).await[..], [Flaw::Fork { .. }]));
    });
}

#[test]
fn a_restore_never_guesses_between_clusters() {
    with_archive(async |archive| {
        let real = LOG.series(&archive, 1, 2..=10).await;
        let drill = Series { cluster: ClusterId(0xd), ..LOG.series(&archive, 2, 20..=30).await };
        let lost = Series { snapshots: Vec::new(), ..real.clone() };
        for (first, point) in [(&real, Point::Latest), (&real, Point::Time(25_000)), (&lost, Point::Latest)] {
            assert_refused(choice(&archive, &[first, &drill], point, "").await, "two clusters");
        }
        assert_eq!(choice(&archive, &[&real, &drill], Point::Time(5000), "").await, Ok(1));
        assert_eq!(choice(&archive, &[&real, &drill], Point::Latest, "d").await, Ok(2));
    });
}

#[test]
fn a_restore_by_time_takes_the_state_of_the_cluster_that_owned_the_archive() {
    with_archive(async |archive| {
        let old = LOG.series(&archive, 1, 2..=10).await;
        let new = Series { cluster: ClusterId(2), ..LOG.series(&archive, 2, 20..=30).await };
        let stranger = Series { cluster: ClusterId(3), ..LOG.series(&archive, 3, 40..=50).await };
        let hand_over = async |cluster| {
            let mut owner = Owner::read(&archive).await.unwrap().unwrap_or_default().offered_to("http://a:1".into());
            owner.identity = Some(Identity { cluster: ClusterId(cluster), lineage: 0 });
            owner.write(&archive).await.unwrap();
        };
        hand_over(1).await;
        hand_over(2).await;
        assert_eq!(choice(&archive, &[&old, &new], Point::Latest, "").await, Ok(2));
        assert_eq!(choice(&archive, &[&old, &new], Point::Time(5000), "").await, Ok(1));
        assert_refused(choice(&archive, &[&old, &new, &stranger], Point::Latest, "").await, "two clusters");
        hand_over(1).await;
        assert_eq!(choice(&archive, &[&old, &new], Point::Latest, "").await, Ok(1));
    });
}

#[test]
fn a_newer_format_and_a_renamed_object_are_refused() {
    let object = format::seal("a", &["body".into()]);
    assert_eq!(
        object,
        b"QRAR\0\0\0\x01body"[..]
            .iter()
            .copied()
            .chain(crc32c::crc32c(b"aQRAR\0\0\0\x01body").to_be_bytes())
            .collect::<Vec<_>>()
    );
    assert!(format::open("b", object).unwrap_err().contains("renamed"));
    let newer = [&b"QRAR\0\0\0\x05"[..], &crc32c::crc32c(b"aQRAR\0\0\0\x05").to_be_bytes()].concat();
    assert!(format::open("a", newer.into()).unwrap_err().contains("use a newer quorate"));
}

#[test]
fn a_full_backlog_drops_its_oldest_entries_and_still_counts_their_age() {
    let (backlog, start) = (Backlog::new(1000), MonoTime::from_nanos(0));
    (1..=500).for_each(|index| backlog.push(&LOG.record(index), start + Duration::from_millis(index)));
    let (first, last) = backlog.range();
    assert!(first > 450 && last == 500, "{first}");
    assert_eq!(backlog.fingerprint(3), Some(LOG.stamp(3).fingerprint));
    assert!(backlog.chunks_from(first - 1, usize::MAX).is_empty());
    backlog.archived(first - 2);
    assert_eq!(backlog.since_after(first - 2), Some(start + Duration::from_millis(1)));
    backlog.archived(500);
    assert_eq!((backlog.since_after(500), backlog.chunks_from(500, usize::MAX).len()), (None, 1));
}

#[test]
fn the_state_of_a_leaders_snapshot_waits_for_the_archive_too() {
    let (backlog, at) = (Backlog::new(1 << 20), |secs| MonoTime::from_nanos(0) + Duration::from_secs(secs));
    backlog.skip_to(50, at(1));
    backlog.skip_to(99, at(2));
    backlog.skipped_is_archived(50);
    assert_eq!(backlog.skipped(), Some((99, at(1))));
    backlog.push(&LOG.record(100), at(60));
    assert_eq!(
        (backlog.skipped(), backlog.since_after(98), backlog.since_after(99)),
        (None, Some(at(1)), Some(at(60)))
    );
    // The entry 100 still waits after another snapshot, also if no request follows that.
    backlog.archived(99);
    backlog.skip_to(150, at(70));
    backlog.push(&Record { kind: RecordKind::Empty, ..LOG.record(151) }, at(71));
    assert_eq!(backlog.skipped(), Some((150, at(60))));
}

#[test]
fn a_snapshot_of_the_leader_does_not_end_the_wait_of_older_entries() {
    let at = |secs| MonoTime::from_nanos(0) + Duration::from_secs(secs);
    for (archived, waits_since) in [(3, 4), (5, 60)] {
        let backlog = Backlog::new(1 << 20);
        (1..=5).for_each(|index| backlog.push(&LOG.record(index), at(index)));
        backlog.archived(archived);
        backlog.push(&LOG.record(100), at(60));
        assert_eq!(backlog.since_after(archived), Some(at(waits_since)));
        backlog.archived(100);
        assert_eq!(backlog.since_after(100), None);
    }
}

#[test]
fn entries_without_a_revision_are_not_lost_unnoticed() {
    with_archive(async |archive| {
        let (earlier, mut later) = (LOG.series(&archive, 1, 5..=10).await, LOG.series(&archive, 2, 20..=30).await);
        (later.snapshots[0].revision, later.pieces[0].last.revision) = (10, 10);
        assert_refused(choice(&archive, &[&earlier, &later], Point::Time(15_000), "").await, "has a gap");
        later.snapshots.clear();
        assert_refused(choice(&archive, &[&earlier, &later], Point::Latest, "").await, "is missing");
    });
}

#[test]
fn a_time_is_refused_if_a_clock_was_ahead_before_it() {
    with_archive(async |archive| {
        let mut series = LOG.series(&archive, 1, 5..=10).await;
        LOG.write(&archive, &mut series, 11..=20, |_| {}).await;
        assert!(series.clock_fault().is_none() && series.check_time(15_000, LOG.stamp(15).into()).is_ok());
        series.pieces[0].last.time_ms += 3_600_000;
        assert!(series.clock_fault().is_some() && series.check_time(25_000, LOG.stamp(9).into()).is_err());
    });
}
