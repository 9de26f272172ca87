package judge

import (
	"fmt"
	"os"
	"runtime"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"quorate/interop/harness/cluster"
)

const pageBytes = 4096

// disk stands in for the disk of one member, so that neither the machine's disk nor another play decides the result.
// A seccomp filter hands it the member's system calls, which works alike for programs in Go and in Rust. A sync takes
// the set time and does nothing else. A read takes the set time if its page has not been read or written since `slow`.
type disk struct {
	mutex      sync.Mutex
	sync, read time.Duration
	cached     map[page]bool
}

type page struct {
	file   string
	number uint64
}

// notice and reply are the kernel's seccomp_notif and seccomp_notif_resp.
type notice struct {
	id         uint64
	thread, _  uint32
	call, _    uint32
	_          uint64
	parameters [6]uint64
}

type reply struct {
	id    uint64
	_     int64
	errno int32
	flags uint32
}

// slow sets the times, and empties the page cache.
func (d *disk) slow(sync, read time.Duration) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.sync, d.read, d.cached = sync, read, map[page]bool{}
}

// spawn starts the member on this disk. Asking the disk costs CPU time, so only calls that will be slow do so.
func (d *disk) spawn(m *cluster.Member, hasSlowSyncs, hasSlowReads bool) error {
	// The error number 0 is a success.
	actions := map[uint32]uint32{unix.SYS_FSYNC: unix.SECCOMP_RET_ERRNO, unix.SYS_FDATASYNC: unix.SECCOMP_RET_ERRNO}
	for call, isSlow := range map[uint32]bool{
		unix.SYS_FSYNC: hasSlowSyncs, unix.SYS_FDATASYNC: hasSlowSyncs,
		unix.SYS_PREAD64: hasSlowReads, unix.SYS_PREADV2: hasSlowReads, unix.SYS_PWRITE64: hasSlowReads,
	} {
		if isSlow {
			actions[call] = unix.SECCOMP_RET_USER_NOTIF
		}
	}
	started := make(chan error)
	go func() {
		// The member inherits the filter of this thread, so no other goroutine may use the thread.
		runtime.LockOSThread()
		listener, err := filter(actions)
		if err == nil {
			go d.serve(listener)
			err = m.Spawn()
		}
		if err == nil {
			prefer(m.Pid(), othersNice)
		}
		started <- err
		// The end of a thread kills the processes that it has started.
		select {}
	}()
	return <-started
}

// filter sets the actions for system calls of the current thread. Notices arrive at the returned descriptor.
func filter(actions map[uint32]uint32) (uintptr, error) {
	steps := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for call, action := range actions {
		steps = append(steps, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: action})
	}
	steps = append(steps, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	program := unix.SockFprog{Len: uint16(len(steps)), Filter: &steps[0]}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, fmt.Errorf("no seccomp filter, which needs Linux 5.19 or newer: %w", errno)
	}
	return listener, unix.SetNonblock(int(listener), true)
}

func (d *disk) serve(listener uintptr) {
	// A goroutine that blocked in the kernel would hold up the clients, so this one waits in Go's poller.
	poller, err := os.NewFile(listener, "seccomp").SyscallConn()
	hasNotice := func(uintptr) bool {
		for {
			if count, err := unix.Poll([]unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}, 0); err != unix.EINTR {
				return count > 0
			}
		}
	}
	for err == nil && poller.Read(hasNotice) == nil {
		var asked notice
		// This fails if a signal interrupts either side. The member then repeats its call.
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&asked))); errno != 0 {
			continue
		}
		response, wait := d.decide(asked)
		send := func() {
			for errno := unix.EINTR; errno == unix.EINTR; {
				_, _, errno = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&response)))
			}
		}
		if wait == 0 {
			send()
		} else {
			time.AfterFunc(wait, send)
		}
	}
}

func (d *disk) decide(asked notice) (response reply, wait time.Duration) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	if asked.call == unix.SYS_FSYNC || asked.call == unix.SYS_FDATASYNC {
		return reply{id: asked.id}, d.sync
	}
	response = reply{id: asked.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	if d.read == 0 {
		return response, 0
	}
	file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", asked.thread, asked.parameters[0]))
	length, offset := asked.parameters[2], asked.parameters[3]
	isCached := d.cached[page{file, offset / pageBytes}]
	if asked.call == unix.SYS_PREADV2 {
		// Quorate uses this call only with RWF_NOWAIT, to read what is cached.
		if !isCached {
			response = reply{id: asked.id, errno: -int32(unix.EAGAIN)}
		}
		return response, 0
	}
	for number := offset / pageBytes; number*pageBytes < offset+length; number++ {
		d.cached[page{file, number}] = true
	}
	if asked.call == unix.SYS_PREAD64 && !isCached {
		wait = d.read
	}
	return response, wait
}
