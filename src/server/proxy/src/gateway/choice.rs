//! Chooses endpoints by the rules for service records (RFC 2782).
//!
//! Among the endpoints that work, those with the lowest priority are used. Each gets a share of the connections in
//! proportion to its weight. Without weights the endpoints take turns.

use quorate_runtime::net::SrvRecord;

/// If some endpoints have a weight, the endpoints without a weight together get one connection out of this many.
const UNWEIGHTED_ONCE_IN: u64 = 100;

/// The endpoints of a gateway.
pub struct GatewayEndpoints {
    all: Vec<GatewayEndpoint>,
    turn: usize,
}

struct GatewayEndpoint {
    record: SrvRecord,
    is_aside: bool,
}

/// The address of an endpoint as `host:port`, for the log.
pub fn name(record: &SrvRecord) -> String {
    let SrvRecord { target, port, .. } = record;
    if target.contains(':') { format!("[{target}]:{port}") } else { format!("{target}:{port}") }
}

impl GatewayEndpoints {
    /// Makes the list of endpoints. At first all of them count as working.
    pub fn new(records: Vec<SrvRecord>) -> Self {
        Self { all: records.into_iter().map(|record| GatewayEndpoint { record, is_aside: false }).collect(), turn: 0 }
    }

    /// The addresses of all endpoints as `host:port`, for the log.
    pub fn names(&self) -> Vec<String> {
        self.all.iter().map(|endpoint| name(&endpoint.record)).collect()
    }

    /// The endpoint for the next connection, with its number. `random` returns a number below its argument.
    pub fn pick(&mut self, mut random: impl FnMut(u64) -> u64) -> Option<(usize, SrvRecord)> {
        let working = || self.all.iter().enumerate().filter(|(_, endpoint)| !endpoint.is_aside);
        let best = working().map(|(_, endpoint)| endpoint.record.priority).min()?;
        let (weighted, unweighted): (Vec<_>, Vec<_>) = working()
            .filter(|(_, endpoint)| endpoint.record.priority == best)
            .map(|(number, endpoint)| (number, u64::from(endpoint.record.weight)))
            .partition(|(_, weight)| *weight > 0);
        let number = if weighted.is_empty() || (!unweighted.is_empty() && random(UNWEIGHTED_ONCE_IN) == 0) {
            self.turn = self.turn.wrapping_add(1);
            unweighted[(self.turn - 1) % unweighted.len()].0
        } else {
            let mut left = random(weighted.iter().map(|(_, weight)| weight).sum());
            let chosen = weighted.iter().find(|(_, weight)| {
                let is_here = left < *weight;
                left = left.saturating_sub(*weight);
                is_here
            });
            chosen.expect("the number is below the sum of all weights").0
        };
        Some((number, self.all[number].record.clone()))
    }

    /// Stops using an endpoint until `take_back` is called for it.
    pub fn set_aside(&mut self, number: usize) {
        self.all[number].is_aside = true;
    }

    /// Uses an endpoint again that was set aside.
    pub fn take_back(&mut self, number: usize) {
        self.all[number].is_aside = false;
    }

    /// The endpoints that are not used now.
    pub fn aside(&self) -> Vec<(usize, SrvRecord)> {
        let aside = self.all.iter().enumerate().filter(|(_, endpoint)| endpoint.is_aside);
        aside.map(|(number, endpoint)| (number, endpoint.record.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(records: &[(u16, u16)]) -> GatewayEndpoints {
        let record = |(at, (priority, weight)): (usize, &(u16, u16))| SrvRecord {
            target: "h".into(),
            port: at as u16,
            priority: *priority,
            weight: *weight,
        };
        GatewayEndpoints::new(records.iter().enumerate().map(record).collect())
    }

    #[test]
    fn endpoints_without_weights_take_turns_and_skip_those_set_aside() {
        let mut all = endpoints(&[(0, 0), (0, 0), (0, 0)]);
        let picked = |all: &mut GatewayEndpoints| all.pick(|_| unreachable!()).map(|(number, _)| number);
        assert_eq!([(); 4].map(|()| picked(&mut all)), [Some(0), Some(1), Some(2), Some(0)]);
        all.set_aside(1);
        let two = [(); 4].map(|()| picked(&mut all).unwrap());
        assert!(two == [0, 2, 0, 2] || two == [2, 0, 2, 0], "{two:?}");
        all.set_aside(0);
        all.set_aside(2);
        assert_eq!((picked(&mut all), all.aside().len()), (None, 3));
        all.take_back(2);
        assert_eq!(picked(&mut all), Some(2));
    }

    #[test]
    fn the_lowest_priority_wins_and_weights_are_shares() {
        let mut all = endpoints(&[(2, 9), (1, 1), (1, 3), (1, 0)]);
        // The first random number decides whether an endpoint without a weight gets its rare turn.
        let mut with = |response: u64| {
            all.pick(|below| if below == UNWEIGHTED_ONCE_IN { 1 } else { response.min(below - 1) }).unwrap().0
        };
        assert_eq!([0, 1, 2, 3].map(&mut with), [1, 2, 2, 2]);
        assert_eq!(all.pick(|_| 0).unwrap().0, 3);
        [1, 2, 3].into_iter().for_each(|number| all.set_aside(number));
        assert_eq!(all.pick(|_| 0).unwrap().0, 0);
    }

    #[test]
    fn ipv6_addresses_are_named_in_brackets() {
        let record = SrvRecord { target: "::1".into(), port: 5, priority: 0, weight: 0 };
        assert_eq!(name(&record), "[::1]:5");
    }
}
