//! Runs the program as an operator would, and checks its output, log, metrics and exit status.

mod command_line;
mod defragment;
mod discovery;
mod metrics;
mod moving;
mod process;
mod proxies;
mod running;
