//! Moves the wall clock of one child process. The machine's clock stays as it is.
//!
//! Programs in Go and in Rust both read the time by `clock_gettime` of the vDSO, a library that the kernel maps into
//! each process. A parent may change its child's private copy, as a debugger does. So the function begins with a jump
//! to the free end of the library, where [`SHIFTED`] asks the kernel and adds an offset.

use std::fs::OpenOptions;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

/// True if [`SHIFTED`] is code for this processor.
pub const CAN_MOVE: bool = cfg!(target_arch = "x86_64");

/// `clock_gettime(rdi, rsi)` for x86-64. The offset in nanoseconds follows the last instruction.
const SHIFTED: [&[u8]; 15] = [
    &[0xb8, 0xe4, 0, 0, 0],                      // mov eax, SYS_clock_gettime
    &[0x0f, 0x05],                               // syscall
    &[0x85, 0xff],                               // test edi, edi: CLOCK_REALTIME is 0
    &[0x75, 0x28],                               // jnz to ret
    &[0x48, 0x8b, 0x06],                         // mov rax, [rsi]: seconds
    &[0x48, 0x69, 0xc0, 0x00, 0xca, 0x9a, 0x3b], // imul rax, rax, 1000000000
    &[0x48, 0x03, 0x46, 0x08],                   // add rax, [rsi + 8]: nanoseconds
    &[0x48, 0x03, 0x05, 0x14, 0, 0, 0],          // add rax, [the offset]
    &[0x31, 0xd2],                               // xor edx, edx
    &[0xb9, 0x00, 0xca, 0x9a, 0x3b],             // mov ecx, 1000000000
    &[0x48, 0xf7, 0xf1],                         // div rcx
    &[0x48, 0x89, 0x06],                         // mov [rsi], rax
    &[0x48, 0x89, 0x56, 0x08],                   // mov [rsi + 8], rdx
    &[0x31, 0xc0],                               // xor eax, eax
    &[0xc3],                                     // ret
];

/// The opcode of a jump by 32 bits.
const JUMP: u8 = 0xe9;

/// Lets the wall clock of the child `pid` be ahead of the machine's by `offset_ns`.
pub fn set_offset(pid: u32, offset_ns: i64) -> io::Result<()> {
    let library = vdso(&pid.to_string())?;
    let memory = OpenOptions::new().read(true).write(true).open(format!("/proc/{pid}/mem"))?;
    let (code, offset) = (SHIFTED.concat(), offset_ns.to_le_bytes());
    let offset_at = library.end - offset.len() as u64;
    let (function, shifted) = (library.start + place_of_the_function()?, offset_at - code.len() as u64);
    let mut found = vec![0; code.len() + offset.len()];
    memory.read_exact_at(&mut found, shifted)?;
    if found.starts_with(&code) {
        return memory.write_all_at(&offset, offset_at);
    }
    if found.iter().any(|&byte| byte != 0) {
        return Err(io::Error::other("the vDSO of this kernel has no free end"));
    }
    memory.write_all_at(&[&code[..], &offset].concat(), shifted)?;
    let distance = (shifted - (function + 5)) as u32;
    memory.write_all_at(&[&[JUMP][..], &distance.to_le_bytes()].concat(), function)
}

/// The addresses of the vDSO in a process.
fn vdso(process: &str) -> io::Result<Range<u64>> {
    let maps = std::fs::read_to_string(format!("/proc/{process}/maps"))?;
    let range = |line: &str| {
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        Some(u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?)
    };
    let line = maps.lines().find(|line| line.ends_with("[vdso]"));
    line.and_then(range).ok_or_else(|| io::Error::other("the process has no vDSO"))
}

/// The distance of `clock_gettime` from the start of the vDSO. It is the same in all processes.
fn place_of_the_function() -> io::Result<u64> {
    // SAFETY: both names end with a zero, and `RTLD_NOLOAD` loads no code. The address is only compared.
    #[expect(unsafe_code, reason = "the standard library cannot look up a symbol")]
    let address = unsafe {
        let library = libc::dlopen(c"linux-vdso.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        libc::dlsym(library, c"__vdso_clock_gettime".as_ptr()) as u64
    };
    let library = vdso("self")?;
    match library.contains(&address) {
        true => Ok(address - library.start),
        false => Err(io::Error::other("the vDSO has no clock_gettime")),
    }
}
