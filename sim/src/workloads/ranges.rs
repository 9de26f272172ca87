//! The workload `ranges`: clients read ranges of every shape. They choose random bounds, revisions (kept, compacted and
//! future ones), limits, orders and filters, ask for keys or counts only, and read some ranges as streams. The checker
//! `linearizable` judges the responses.

use quorate_sim_oracle::history::KvRequest;
use quorate_sim_world::rng::Rng;

use super::calling::requests::{Draws as _, Parts};
use super::{SimClient, Workload};

/// Reads random ranges.
pub struct Ranges {
    /// The percentage of calls that use RangeStream, among the ranges that it supports.
    streamed: u64,
}

impl Workload for Ranges {
    fn draw(rng: &mut Rng) -> Self {
        Self { streamed: *rng.pick(&[0, 20, 60]) }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            let range = Parts::new(client, 0).draw_read();
            let plain = range.sort_order == 0
                && range.sort_target == 0
                && [range.min_mod_revision, range.max_mod_revision] == [0; 2]
                && [range.min_create_revision, range.max_create_revision] == [0; 2];
            if plain && client.rng.percent(self.streamed) {
                client.stream(range).await;
            } else {
                client.call(KvRequest::Range(range)).await;
            }
            client.think().await;
        }
    }
}
