//! `quorateutl`, where it cannot be a link to `quorate`.

mod link;

fn main() -> std::process::ExitCode {
    link::follow()
}
