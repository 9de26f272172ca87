//! Clusters whose peer ports a test can call and make lie: how members change, and how they compare their rows.

mod founders;
mod hashes;
mod membership;
