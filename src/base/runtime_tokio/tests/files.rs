//! Tests the runtime's `Disk` on real files.

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file, remove_gently, shrink_gently};
use quorate_runtime_tokio::TokioRuntime;

fn with_dir(test: impl FnOnce(&Rt, &Path)) {
    let dir = tempfile::tempdir().unwrap();
    TokioRuntime::run(1, |rt| async move { test(&rt, dir.path()) });
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn written_bytes_are_read_back_at_their_offsets() {
    with_dir(|rt, dir| {
        let path = dir.join("file");
        let file = rt.open(&path, OpenMode::CreateNew).unwrap();
        file.write_all_at(b"world", 6).unwrap();
        file.write_all_at(b"hello ", 0).unwrap();
        file.sync_data().unwrap();
        assert_eq!(read_file(&**rt, &path).unwrap(), b"hello world");

        file.set_len(13).unwrap();
        file.sync_all().unwrap();
        assert_eq!(file.len_bytes().unwrap(), 13);
        let mut tail = [1; 4];
        file.read_exact_at(&mut tail, 9).unwrap();
        assert_eq!(&tail, b"ld\0\0");
        assert_eq!(file.read_exact_at(&mut tail, 10).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    });
}

#[test]
fn the_written_length_covers_the_last_byte_behind_reserved_space() {
    with_dir(|rt, dir| {
        let file = rt.open(&dir.join("file"), OpenMode::CreateNew).unwrap();
        file.reserve(16 << 20).unwrap();
        for offset in [0, 5 << 20, (16 << 20) - 1] {
            file.write_all_at(b"x", offset).unwrap();
            let before_the_disk = file.written_len_bytes().unwrap();
            file.begin_sync().and_then(|()| file.sync_data()).unwrap();
            for len_bytes in [before_the_disk, file.written_len_bytes().unwrap()] {
                assert!((offset + 1..=16 << 20).contains(&len_bytes), "{len_bytes} after {offset}");
            }
        }
    });
}

#[test]
fn a_large_file_is_shrunk_before_it_is_removed() {
    with_dir(|rt, dir| {
        let (path, other) = (dir.join("file"), dir.join("other"));
        let file = rt.open(&path, OpenMode::CreateNew).unwrap();
        file.set_len(100 << 20).unwrap();
        // Another file takes the name. `shrink_gently` must free the open one.
        rt.open(&other, OpenMode::CreateNew).unwrap().write_all_at(b"new", 0).unwrap();
        rt.rename(&other, &path).unwrap();
        shrink_gently(&*file).unwrap();
        assert!((1..=16 << 20).contains(&file.len_bytes().unwrap()));
        assert_eq!(read_file(&**rt, &path).unwrap(), b"new");
        remove_gently(&**rt, &path).unwrap();
        assert!(!rt.exists(&path).unwrap());
        assert_eq!(remove_gently(&**rt, &path).unwrap_err().kind(), ErrorKind::NotFound);
    });
}

#[test]
fn open_modes_demand_a_missing_or_an_existing_file() {
    with_dir(|rt, dir| {
        let path = dir.join("file");
        let kind = |mode| rt.open(&path, mode).err().map(|error| error.kind());
        assert_eq!(kind(OpenMode::ReadOnly), Some(ErrorKind::NotFound));
        assert_eq!(kind(OpenMode::ReadWrite), Some(ErrorKind::NotFound));
        assert!(!rt.exists(&path).unwrap());
        assert_eq!(kind(OpenMode::OpenOrCreate), None);
        assert!(rt.exists(&path).unwrap());
        assert_eq!(kind(OpenMode::OpenOrCreate), None);
        assert_eq!(kind(OpenMode::CreateNew), Some(ErrorKind::AlreadyExists));
        let read_only = rt.open(&path, OpenMode::ReadOnly).unwrap();
        let refusal = read_only.write_all_at(b"x", 0).unwrap_err();
        assert_eq!(refusal.raw_os_error(), Some(rustix::io::Errno::BADF.raw_os_error()));
    });
}

#[test]
fn only_the_owner_can_access_files_and_directories() {
    with_dir(|rt, dir| {
        let deep = dir.join("a/b");
        rt.create_dir_all(&deep).unwrap();
        rt.create_dir_all(&deep).unwrap();
        rt.open(&deep.join("file"), OpenMode::CreateNew).unwrap();
        assert_eq!((mode(&dir.join("a")), mode(&deep), mode(&deep.join("file"))), (0o700, 0o700, 0o600));
        assert!(rt.metadata(&deep).unwrap().is_dir);
    });
}

#[test]
fn names_are_listed_in_order_and_follow_renames_and_removals() {
    with_dir(|rt, dir| {
        for name in ["c", "a", "b"] {
            let file = rt.open(&dir.join(name), OpenMode::CreateNew).unwrap();
            file.write_all_at(name.as_bytes(), 0).unwrap();
        }
        assert_eq!(rt.list_dir(dir).unwrap(), ["a", "b", "c"]);
        rt.rename(&dir.join("c"), &dir.join("a")).unwrap();
        rt.remove_file(&dir.join("b")).unwrap();
        rt.sync_dir(dir).unwrap();
        assert_eq!(rt.list_dir(dir).unwrap(), ["a"]);
        assert_eq!(read_file(&**rt, &dir.join("a")).unwrap(), b"c");
        assert!(rt.free_space_bytes(dir).unwrap() > 0);
    });
}

#[test]
fn a_lock_is_held_until_dropped() {
    with_dir(|rt, dir| {
        let path = dir.join("lock");
        let held = rt.lock_exclusive(&path).unwrap();
        assert_eq!(rt.lock_exclusive(&path).err().unwrap().kind(), ErrorKind::WouldBlock);
        drop(held);
        rt.lock_exclusive(&path).unwrap();
    });
}

#[test]
fn errors_of_the_kernel_are_returned_unchanged() {
    with_dir(|rt, _| {
        let full = rt.open(Path::new("/dev/full"), OpenMode::ReadWrite).unwrap();
        assert_eq!(full.write_all_at(b"x", 0).unwrap_err().kind(), ErrorKind::StorageFull);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_system_that_reports_no_size_is_not_full() {
    with_dir(|rt, dir| {
        assert_eq!(rt.free_space_bytes(Path::new("/proc")).unwrap(), u64::MAX);
        assert!(rt.free_space_bytes(dir).unwrap() < u64::MAX);
    });
}

#[test]
fn a_pipe_is_read_to_its_end_and_again() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    std::io::Write::write_all(&mut writer, b"a certificate").unwrap();
    drop(writer);
    let path = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&reader));
    TokioRuntime::run(1, |rt| async move {
        for _ in 0..2 {
            assert_eq!(quorate_runtime::disk::read_file(&*rt, path.as_ref()).unwrap(), b"a certificate");
        }
    });
}

#[test]
fn a_file_is_shared_while_it_has_a_name_or_another_reader() {
    with_dir(|rt, dir| {
        let path = dir.join("file");
        let file = rt.open(&path, OpenMode::CreateNew).unwrap();
        assert!(file.is_shared());
        let copy_under_way = std::fs::File::open(&path).unwrap();
        rt.remove_file(&path).unwrap();
        assert!(file.is_shared());
        drop(copy_under_way);
        assert!(!file.is_shared());
    });
}

/// SIGIO would end this process.
#[test]
fn a_scanner_that_opens_a_removed_file_causes_no_signal() {
    with_dir(|rt, dir| {
        let path = dir.join("scanned");
        let file = rt.open(&path, OpenMode::CreateNew).unwrap();
        let mut links = std::fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
        let link = links.find(|link| link.read_link().is_ok_and(|target| target.ends_with("scanned"))).unwrap();
        rt.remove_file(&path).unwrap();
        std::thread::scope(|scope| {
            let scanner = scope.spawn(|| (0..200_000).for_each(|_| drop(std::fs::File::open(&link).unwrap())));
            while !scanner.is_finished() {
                file.is_shared();
            }
        });
        assert!(!file.is_shared());
    });
}

#[test]
fn a_cached_read_gives_the_bytes_of_the_file_or_none() {
    with_dir(|rt, dir| {
        let (file, mut read) = (rt.open(&dir.join("file"), OpenMode::CreateNew).unwrap(), [0; 3]);
        file.write_all_at(b"abcdef", 0).unwrap();
        match file.read_cached_at(&mut read, 2) {
            Ok(()) => assert_eq!(&read, b"cde"),
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::Unsupported, "the bytes were just written"),
        }
        assert!(file.read_cached_at(&mut read, 4).is_err(), "the file ends too early");
    });
}

#[test]
fn nothing_is_changed_in_a_directory_that_has_replaced_a_pinned_one() {
    let root = tempfile::tempdir().unwrap();
    let [dir, file, other] = ["wal", "wal/0.wal", "wal/1.wal"].map(|name| root.path().join(name));
    TokioRuntime::run(1, async |rt| {
        rt.create_dir_all(&dir).unwrap();
        let pin = rt.pin_dir(&dir).unwrap();
        rt.open(&file, OpenMode::CreateNew).unwrap();
        rt.rename(&dir, &root.path().join("hidden")).unwrap();
        rt.create_dir_all(&dir).unwrap();
        std::fs::write(&file, "real").unwrap();
        assert!(rt.remove_file(&file).is_err() && rt.rename(&file, &other).is_err());
        assert!(rt.open(&file, OpenMode::ReadWrite).is_err() && rt.open(&other, OpenMode::CreateNew).is_err());
        drop(pin);
        rt.remove_file(&file).unwrap();
    });
}
