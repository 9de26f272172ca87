//! The checker `turns`: a member serves its connections in turn. In one turn it reads no more bytes from a connection
//! than its threshold allows, however many have arrived. Then it lets other tasks run. So no client waits while another
//! one is served again and again. Nor does a member let a call starve: see [`quorate_sim::cluster::line`].

use quorate_sim_world::net::conduct::LongTurn;

use super::Case;

/// Checks that no turn of reading is too long.
pub fn check(case: &Case) -> Result<(), String> {
    match case.evidence.conduct.long_turns.first() {
        None => case.evidence.conduct.starved.first().cloned().map_or(Ok(()), Err),
        Some(LongTurn { at, caller, server, read_bytes, turn_bytes }) => Err(format!(
            "at {at} m{server} had read {read_bytes} bytes of the connection from {caller}, and read on before others had \
             their turn; a turn has {turn_bytes} bytes"
        )),
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::net::Address;

    use super::super::Evidence;
    use super::*;
    use quorate_sim_world::clock::SimTime;
    use quorate_sim_world::net::conduct::Conduct;

    #[test]
    fn one_turn_that_is_too_long_is_enough() {
        let mut evidence = Evidence::default();
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
        let (at, caller) = (SimTime::from_nanos(5), Address::Unix("caller".into()));
        let turn = LongTurn { at, caller, server: 1, read_bytes: 9000, turn_bytes: 500 };
        evidence.conduct = Conduct { long_turns: vec![turn], ..Conduct::default() };
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("9000 bytes"));
    }
}
