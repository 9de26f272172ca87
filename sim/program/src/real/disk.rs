//! Slows the syncs of a real process, and kills it inside a disk call. The kernel reports these calls to us and holds
//! them until we respond (seccomp_unotify(2), Linux 5.5). That needs no privileges, and also works for Go programs,
//! which do not call the C library.
#![expect(unsafe_code, reason = "neither the standard library nor rustix has seccomp")]

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_sim_world::lock;
use rustix::process::{Pid, Signal};

/// The calls that are reported. `write` is not among them, because sockets use it too.
const CALLS: [libc::c_long; 3] = [libc::SYS_fsync, libc::SYS_fdatasync, libc::SYS_pwrite64];

/// About the time of a simulated sync. `slow disk … to 300%` adds it twice to each real sync.
const USUAL_SYNC: Duration = Duration::from_millis(1);

/// How often the end of a process without disk calls is looked for, in milliseconds.
const LOOK_EVERY_MS: i32 = 20;

/// The faults of a machine's disk. They outlive its processes.
#[derive(Default)]
pub struct DiskFaults {
    delay: Mutex<Duration>,
    fuse: Mutex<Fuse>,
}

/// An announced crash.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Fuse {
    #[default]
    Out,
    /// The process may make this many calls, and is killed in the next one.
    Burns(u64),
    /// The process was killed.
    Blown,
}

/// The reports of the calls of one process.
pub struct DiskCalls {
    listener: Arc<OwnedFd>,
    faults: Arc<DiskFaults>,
}

impl DiskFaults {
    pub fn slow_to(&self, percent: u64) {
        *lock(&self.delay) = USUAL_SYNC.mul_f64(percent.saturating_sub(100) as f64 / 100.0);
    }

    pub fn fuse(&self) -> Fuse {
        *lock(&self.fuse)
    }

    pub fn set_fuse(&self, fuse: Fuse) {
        *lock(&self.fuse) = fuse;
    }

    /// Calls an announced crash off. False if it has happened already.
    pub fn put_out(&self) -> bool {
        let mut fuse = lock(&self.fuse);
        if *fuse != Fuse::Blown {
            *fuse = Fuse::Out;
        }
        *fuse == Fuse::Out
    }

    /// Reports the disk calls of this thread, and of the processes that it starts, from now on and for good.
    pub fn intercept(self: Arc<Self>) -> io::Result<DiskCalls> {
        let step = |code: u32, skipped: usize, k| libc::sock_filter { code: code as u16, jt: skipped as u8, jf: 0, k };
        // The number of the call is the first word of the filter's input.
        let mut steps = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
        for (index, call) in CALLS.into_iter().enumerate() {
            steps.push(step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, CALLS.len() - index, call as u32));
        }
        steps.extend([libc::SECCOMP_RET_ALLOW, libc::SECCOMP_RET_USER_NOTIF].map(|end| step(libc::BPF_RET, 0, end)));
        let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
        let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
        let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
        // SAFETY: prctl takes only numbers. The kernel copies the filter, which lives until the call has returned.
        let listener = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, unused, unused, unused);
            libc::syscall(libc::SYS_seccomp, mode, flags, &raw const filter)
        };
        if listener < 0 {
            let error = io::Error::last_os_error();
            return Err(io::Error::other(format!("faults of disks need seccomp, which the kernel refuses: {error}")));
        }
        // SAFETY: the descriptor is new, so nothing else owns it.
        Ok(DiskCalls { listener: Arc::new(unsafe { OwnedFd::from_raw_fd(listener as i32) }), faults: self })
    }

    /// Counts a call. True if the process must die in it.
    fn blows(&self) -> bool {
        let mut fuse = lock(&self.fuse);
        if let Fuse::Burns(calls) = *fuse {
            *fuse = calls.checked_sub(1).map_or(Fuse::Blown, Fuse::Burns);
        }
        *fuse == Fuse::Blown
    }
}

impl DiskCalls {
    /// Responds to the calls of the process `pid` for as long as it `runs`.
    pub fn serve(self, pid: Pid, runs: impl Fn() -> bool) {
        while runs() {
            let Some(call) = self.next() else { continue };
            let delay = *lock(&self.faults.delay);
            if self.faults.blows() {
                // It fails if the process has ended meanwhile.
                let _ = rustix::process::kill_process(pid, Signal::KILL);
            } else if delay.is_zero() || libc::c_long::from(call.data.nr) == libc::SYS_pwrite64 {
                go_on(&self.listener, call.id);
            } else {
                // The syncs of the log and of the database must not wait for each other.
                let listener = Arc::clone(&self.listener);
                std::thread::spawn(move || {
                    std::thread::sleep(delay);
                    go_on(&listener, call.id);
                });
            }
        }
    }

    /// The next call. `None` if none comes for a moment, or if a signal has interrupted it.
    fn next(&self) -> Option<libc::seccomp_notif> {
        let mut wanted = libc::pollfd { fd: self.listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: both calls get an open descriptor and a valid structure of the type that they fill. The report has
        // only numbers, so zeros are valid.
        unsafe {
            let mut call: libc::seccomp_notif = std::mem::zeroed();
            let has_one = libc::poll(&raw mut wanted, 1, LOOK_EVERY_MS) > 0 && wanted.revents & libc::POLLIN != 0;
            (has_one && libc::ioctl(wanted.fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) == 0).then_some(call)
        }
    }
}

/// Lets the kernel make a call that it has reported. Nothing happens if the caller has died.
fn go_on(listener: &OwnedFd, id: u64) {
    let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
    let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
    // SAFETY: the descriptor is open, and the structure has the type that this request reads.
    unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
}
