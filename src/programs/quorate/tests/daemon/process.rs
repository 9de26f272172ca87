//! Helpers that start the program, read its output, and send requests to it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// Longest wait for any event, enough for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The output and status of a process that has ended.
pub struct ProcessOutput {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl ProcessOutput {
    /// The lines of the log.
    pub fn log(&self) -> Vec<Value> {
        self.stderr.lines().map(parse).collect()
    }

    /// The log line with the given message.
    pub fn line(&self, message: &str) -> Value {
        let found = self.log().into_iter().find(|line| line["msg"] == message);
        found.unwrap_or_else(|| panic!("no line {message:?} in\n{}", self.stderr))
    }
}

/// Parses a log line, which must be a JSON object with zap's four keys.
pub fn parse(line: &str) -> Value {
    let value: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line:?}"));
    for key in ["level", "ts", "caller", "msg"] {
        assert!(value[key].is_string(), "no {key} in {line:?}");
    }
    value
}

/// A command that runs the program in `dir`, without `ETCD_*` variables of this machine.
pub fn quorate(dir: &std::path::Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD") || name == "NOTIFY_SOCKET" {
            command.env_remove(name);
        }
    }
    command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command that ends by itself.
pub fn run(command: &mut Command) -> ProcessOutput {
    let mut child = command.spawn().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        stdout.read_to_string(&mut text).unwrap();
        text
    });
    let mut stderr = String::new();
    child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    ProcessOutput { status: child.wait().unwrap(), stdout: reader.join().unwrap(), stderr }
}

/// A running daemon. Dropping it kills the process.
pub struct Daemon {
    child: Child,
    lines: std::io::Lines<BufReader<ChildStderr>>,
    /// The log lines that were read so far.
    pub log: Vec<Value>,
}

impl Daemon {
    pub fn start(command: &mut Command) -> Daemon {
        let mut child = command.spawn().unwrap();
        let lines = BufReader::new(child.stderr.take().unwrap()).lines();
        Daemon { child, lines, log: Vec::new() }
    }

    /// Reads the log up to the line with the given message.
    pub fn wait_for(&mut self, message: &str) -> Value {
        self.wait_until(message, |line| line["msg"] == message)
    }

    /// Reads the log up to the first line that `is_wanted`. `message` describes it, for a failure.
    pub fn wait_until(&mut self, message: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let start = Instant::now();
        for line in self.lines.by_ref() {
            let line = parse(&line.unwrap());
            self.log.push(line.clone());
            if is_wanted(&line) {
                return line;
            }
            assert!(start.elapsed() < PATIENCE, "no line {message:?}");
        }
        panic!("the daemon ended without {message:?}: {:#?}", self.log);
    }

    /// The next line that is not JSON.
    pub fn plain_line(&mut self) -> String {
        self.lines
            .by_ref()
            .map(Result::unwrap)
            .find(|line| !line.starts_with('{'))
            .expect("the daemon ended without one")
    }

    /// The value of `name` in the process's `/proc/PID/status`.
    pub fn status(&self, name: &str) -> String {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.unwrap_or_else(|| panic!("no {name} in {status}")).trim().to_owned()
    }

    pub fn signal(&self, name: &str) {
        let status = Command::new("kill").args([name, &self.child.id().to_string()]).status().unwrap();
        assert!(status.success());
    }

    /// Sends SIGTERM, and then does what [`Self::wait`] does.
    pub fn terminate(self) -> (Result<i32, i32>, Vec<Value>) {
        self.signal("-TERM");
        self.wait()
    }

    /// Reads the log to its end. Returns the exit status, or as an error the signal that killed the process.
    pub fn wait(mut self) -> (Result<i32, i32>, Vec<Value>) {
        for line in self.lines.by_ref() {
            self.log.push(parse(&line.unwrap()));
        }
        let status = self.child.wait().unwrap();
        let how = match status.signal() {
            Some(signal) => Err(signal),
            None => Ok(status.code().unwrap()),
        };
        (how, std::mem::take(&mut self.log))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // After a failed test no process may be left behind. Both calls fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Flags of a member that listens on free ports.
pub const FREE_PORTS: [&str; 5] = [
    "--name=n1",
    "--listen-client-urls=http://127.0.0.1:0",
    "--advertise-client-urls=http://127.0.0.1:2379",
    "--listen-peer-urls=http://127.0.0.1:0",
    "--data-dir=data",
];

/// Starts a member in `dir` on free ports.
pub fn start(dir: &std::path::Path) -> Daemon {
    Daemon::start(quorate(dir).args(FREE_PORTS))
}

/// Starts a member like [`start`], and waits until it serves clients. Returns it with its address.
pub fn start_serving(dir: &std::path::Path) -> (Daemon, String) {
    let mut daemon = start(dir);
    let address = serving(&mut daemon);
    (daemon, address)
}

/// Waits until the daemon serves clients, and returns its address.
pub fn serving(daemon: &mut Daemon) -> String {
    daemon.wait_for("ready to serve client requests");
    let line = daemon.wait_for("serving client traffic insecurely; this is strongly discouraged!");
    assert_eq!(line["traffic"], "grpc+http");
    line["address"].as_str().unwrap().to_owned()
}

/// Sends a GET request; returns the head and the body of the response.
pub fn get(address: &str, path: &str) -> (String, String) {
    send(address, "GET", path, "")
}

/// Sends a request; returns the head and the body of the response.
pub fn send(address: &str, method: &str, path: &str, body: &str) -> (String, String) {
    let (head, body) = send_for_bytes(address, method, path, body);
    (head, String::from_utf8(body).unwrap())
}

/// Sends a request; returns the head of the response, and the body as bytes.
pub fn send_for_bytes(address: &str, method: &str, path: &str, body: &str) -> (String, Vec<u8>) {
    send_with(address, method, path, "", body)
}

/// Sends a request with further headers, each with its line end. Returns the response's head, and its body as bytes.
pub fn send_with(address: &str, method: &str, path: &str, headers: &str, body: &str) -> (String, Vec<u8>) {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    )
    .unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap();
    let body = response.split_off(end + 4);
    (String::from_utf8(response).unwrap(), body)
}
