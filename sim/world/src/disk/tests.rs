//! Tests of the simulated disk as a process sees it: crashes, fuses, injected errors and changes of speed.

use quorate_runtime::disk::{File, OpenMode};

use super::*;

fn disk(seed: u64) -> Arc<SimDisk> {
    SimDisk::new(1, Rng::new(seed, "disk"), Trace::default())
}

fn create(process: &ProcessDisk, path: &str, contents: &[u8]) -> Box<dyn File> {
    let file = process.open(Path::new(path), OpenMode::CreateNew).unwrap();
    file.write_all_at(contents, 0).unwrap();
    file
}

fn read(process: &ProcessDisk, path: &str) -> io::Result<Vec<u8>> {
    quorate_runtime::disk::read_file(process, Path::new(path))
}

#[test]
fn an_unsynced_name_may_be_lost_and_a_synced_one_never() {
    let (mut kept, mut lost) = (0, 0);
    for seed in 0..60 {
        let disk = disk(seed);
        let process = disk.begin_process();
        create(&process, "/var/lib/synced", b"a").sync_data().unwrap();
        process.sync_dir(Path::new("/var/lib")).unwrap();
        create(&process, "/var/lib/unsynced", b"b").sync_data().unwrap();
        disk.end_process(Death::PowerFailure, clock::now());
        let process = disk.begin_process();
        assert_eq!(read(&process, "/var/lib/synced").unwrap(), b"a");
        match read(&process, "/var/lib/unsynced") {
            Ok(contents) => {
                assert_eq!(contents, b"b");
                kept += 1;
            }
            Err(error) => {
                assert_eq!(error.kind(), io::ErrorKind::NotFound);
                lost += 1;
            }
        }
    }
    assert!(kept > 5 && lost > 5, "{kept} kept, {lost} lost");
}

#[test]
fn a_rename_is_atomic_and_an_unsynced_removal_may_be_undone() {
    let (mut renamed, mut undone) = (0, 0);
    for seed in 0..60 {
        let disk = disk(seed);
        let process = disk.begin_process();
        create(&process, "/var/lib/old", b"1").sync_data().unwrap();
        create(&process, "/var/lib/gone", b"2").sync_data().unwrap();
        process.sync_dir(Path::new("/var/lib")).unwrap();
        process.rename(Path::new("/var/lib/old"), Path::new("/var/lib/new")).unwrap();
        process.remove_file(Path::new("/var/lib/gone")).unwrap();
        disk.end_process(Death::PowerFailure, clock::now());
        let process = disk.begin_process();
        let (old, new) = (read(&process, "/var/lib/old").is_ok(), read(&process, "/var/lib/new").is_ok());
        assert!(old != new);
        renamed += u32::from(new);
        undone += u32::from(read(&process, "/var/lib/gone").is_ok());
    }
    assert!((10..50).contains(&renamed) && undone > 5, "{renamed} {undone}");
}

#[test]
fn a_dead_process_gets_errors_and_its_locks_are_free() {
    let disk = disk(1);
    let process = disk.begin_process();
    let file = create(&process, "/var/lib/file", b"x");
    let held = process.lock_exclusive(Path::new("/var/lib/lock")).unwrap();
    assert_eq!(process.lock_exclusive(Path::new("/var/lib/lock")).err().unwrap().kind(), io::ErrorKind::WouldBlock);
    disk.end_process(Death::Kill, clock::now());
    for call in [file.write_all_at(b"y", 0), file.sync_data(), file.len_bytes().map(drop)] {
        assert_eq!(call.unwrap_err().to_string(), "the simulated process is dead");
    }
    let next = disk.begin_process();
    let _held_now = next.lock_exclusive(Path::new("/var/lib/lock")).unwrap();
    drop(held);
    let refused = next.lock_exclusive(Path::new("/var/lib/lock")).err().expect("a dead process's drop frees nothing");
    assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
    assert_eq!(read(&next, "/var/lib/file").unwrap(), b"x");
}

#[test]
fn a_fuse_reaches_calls_that_take_no_time() {
    let disk = disk(1);
    let process = disk.begin_process();
    disk.light_fuse(2);
    let file = create(&process, "/var/lib/file", b"x");
    let error = file.sync_data().expect_err("the third changing call finds no power");
    assert_eq!(error.to_string(), "the simulated power failed");
    assert!(disk.is_fuse_blown());
    assert_eq!(file.write_all_at(b"y", 1).unwrap_err().to_string(), error.to_string());
    disk.end_process(Death::PowerFailure, clock::now());
    let counters = disk.counters();
    assert_eq!(counters.crashes, 1);
}

#[test]
fn injected_errors_are_counted_and_a_full_disk_takes_nothing_more() {
    let disk = disk(1);
    let process = disk.begin_process();
    let file = create(&process, "/var/lib/file", &[1; 100]);
    disk.tune(|knobs| knobs.capacity_bytes = Some(20_000));
    assert_eq!(file.write_all_at(&[2; 30_000], 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(file.len_bytes().unwrap(), 100);
    disk.tune(|knobs| knobs.sync_errors_per_million = 1_000_000);
    let injected = "input/output error (injected by the simulator)";
    assert_eq!(file.sync_data().unwrap_err().to_string(), injected);
    disk.tune(|knobs| knobs.read_errors_per_million = 1_000_000);
    assert_eq!(file.read_exact_at(&mut [0], 0).unwrap_err().to_string(), injected);
    assert_eq!(disk.counters().errors, 3);
    disk.tune(|knobs| *knobs = DiskKnobs::default());
    disk.rot(Path::new("/var/lib/file"), 5, 3).unwrap();
    assert_eq!(read(&process, "/var/lib/file").unwrap()[5], 1 ^ 8);
}

#[test]
fn a_crash_inside_a_job_is_counted_as_a_loss_only_if_bytes_are_lost() {
    crate::in_world(5, |_| async {
        let (mut with_loss, mut crashes) = (0, 0);
        for seed in 0..50 {
            let disk = disk(seed);
            let process = disk.begin_process();
            let file = create(&process, "/var/lib/file", b"");
            disk.begin_job();
            file.write_all_at(&[seed as u8 + 1; 2000], 0).unwrap();
            file.sync_data().unwrap();
            let takes = disk.end_job();
            assert!(takes > Duration::from_micros(80));
            let finished = seed % 2 == 0;
            clock::sleep(if finished { takes } else { takes / 2 }).await;
            disk.end_process(Death::PowerFailure, clock::now());
            let counters = disk.counters();
            assert!(!finished || counters.bytes_lost == 0, "a finished sync loses nothing");
            with_loss += counters.crashes_with_loss;
            crashes += counters.crashes;
        }
        assert_eq!(crashes, 50);
        assert!((10..=25).contains(&with_loss), "{with_loss}");
    });
}

#[test]
fn a_job_that_ends_early_because_the_disk_is_quick_again_loses_nothing() {
    crate::in_world(5, |_| async {
        let disk = disk(1);
        let process = disk.begin_process();
        let file = create(&process, "/var/lib/file", b"");
        disk.tune(|knobs| knobs.slowness_percent = 5000);
        disk.begin_job();
        for part in 0..20 {
            file.write_all_at(&[7; 100], part * 100).unwrap();
            file.sync_data().unwrap();
        }
        let takes = disk.end_job();
        disk.tune(|knobs| knobs.slowness_percent = 100);
        clock::sleep(takes / 50).await;
        disk.end_process(Death::Exit, clock::now());
        assert_eq!(read(&disk.begin_process(), "/var/lib/file").unwrap(), [7; 2000]);
    });
}

#[test]
fn the_clock_of_a_job_moves_with_its_disk_calls() {
    use quorate_runtime::clock::Clock;
    use quorate_runtime::spawn::{self, Spawn};

    let (in_job, outside) = crate::in_world(1, |world| async move {
        let rt = Arc::new(crate::process::runtime::SimRuntime::new(&world, 1, "process", &disk(1)));
        let (file, worker) = (create(&rt.disk, "/var/lib/database", b"a"), rt.worker("reader"));
        let (job_rt, began) = (Arc::clone(&rt), rt.mono_now());
        let job = move || {
            (0..1000).for_each(|_| file.read_exact_at(&mut [0], 0).unwrap());
            job_rt.mono_now() - began
        };
        (spawn::run_on(&*worker, job).await.unwrap(), rt.mono_now() - began)
    });
    assert!(outside / 2 < in_job && in_job <= outside, "{in_job:?} in the job, {outside:?} outside");
}

#[test]
fn the_reads_of_one_poll_wait_for_a_hang_only_once() {
    let waited = crate::in_world(1, |world| async move {
        let disk = disk(1);
        let file = create(&disk.begin_process(), "/var/lib/database", b"a");
        disk.tune(|knobs| knobs.database_hangs_until = clock::now().plus(Duration::from_secs(2)));
        let reading = async move { (0..50).for_each(|_| file.read_exact_at(&mut [0], 0).unwrap()) };
        let (reactors, node, began) = (reactors::Reactors::new(1), world.new_node("process"), clock::now());
        for task in [Box::pin(reading) as quorate_runtime::BoxFuture<'static, ()>, Box::pin(async {})] {
            node.spawn(reactors.place(0, task)).await.unwrap();
        }
        clock::now().since(began)
    });
    assert_eq!(waited.as_secs(), 2);
}
