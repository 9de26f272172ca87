//! Runs the program as an operator would, and checks its output, log, metrics and exit status.

mod administration;
mod archive;
mod audit;
mod backups;
mod client;
mod command_line;
mod data_dirs;
mod defragment;
mod desired_users;
mod discovery;
mod encryption;
mod metrics;
mod moving_in;
mod process;
mod proxies;
mod refusals;
mod revisions;
mod running;
mod small_files;
mod undelete;
