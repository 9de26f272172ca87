//! Golden scripts that show every message of a hard case. They are in `src/core/raft/tests/scripts`.
//!
//! Each script begins with three voters that have the fast failover. Node 1 has led for a while, and has been steady.

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use goldenscript::{Command, Context};
use quorate_proto::raftpb::Message;
use quorate_raft::node::{Patience, Rank};
use quorate_types::MemberId;

use super::{ELECTION_TICKS, Group, entry, remove};

struct Script {
    group: Group,
    /// Messages that were lost, and that `deliver_lost` brings after all.
    lost: Vec<Message>,
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut numbers = Vec::<u64>::new();
        while let Some(number) = args.next_pos() {
            numbers.push(number.parse()?);
        }
        let (group, mut output) = (&mut self.group, String::new());
        match (command.name.as_str(), &numbers[..]) {
            ("tick", [count, ids @ ..]) => {
                for _ in 0..*count {
                    ids.iter().for_each(|id| group.node(*id).tick());
                    group.settle();
                }
            }
            ("cut", &[from, to]) => drop(group.cut.insert((from, to))),
            ("isolate", &[id]) => group.cut_off(id),
            ("rank", &[id, priority, election_ms]) => {
                group.node(id).fail_over_fast(Patience::Adaptive, Rank::new(i32::try_from(priority)?, election_ms));
            }
            ("heal", []) => group.heal(),
            ("deliver_lost", []) => group.on_their_way.extend(self.lost.drain(..)),
            ("gone", [id, seen_by @ ..]) => seen_by.iter().for_each(|by| group.node(*by).on_gone(MemberId(*id))),
            ("propose", &[at, number]) => {
                if !group.node(at).propose([entry(u8::try_from(number)?)]) {
                    writeln!(output, "n{at} takes no proposal; its caller holds it")?;
                }
            }
            ("transfer", &[from, to]) => group.node(from).transfer_leader(MemberId(to)),
            ("remove", &[at, id]) => assert!(group.node(at).propose_conf_change(&remove(id))),
            ("status", []) => {
                for id in group.peers.keys() {
                    let (status, applied) = (group.status(*id), group.requests(*id));
                    let leader = status.leader.map_or_else(|| "none".to_owned(), |leader| format!("n{leader}"));
                    writeln!(output, "n{id} term={} leader={leader} applied={applied:?}", status.term.0)?;
                }
            }
            _ => return Err(format!("unknown command {} {numbers:?}", command.name).into()),
        }
        group.settle();
        for (message, has_arrived) in group.sent.drain(..) {
            writeln!(output, "{}{}", describe(&message), if has_arrived { "" } else { "   LOST" })?;
            self.lost.extend((!has_arrived).then_some(message));
        }
        Ok(output)
    }
}

fn describe(message: &Message) -> String {
    let mut text = format!("n{} → n{} {}", message.from(), message.to(), message.r#type().as_str_name());
    let entries = (!message.entries.is_empty()).then_some(message.entries.len() as u64);
    for (name, value) in
        [("term", message.term), ("index", message.index), ("entries", entries), ("commit", message.commit)]
    {
        text.extend(value.map(|value| format!(" {name}={value}")));
    }
    text + if message.reject() { " rejected" } else { "" }
}

#[test]
fn scripts_show_what_they_expect() {
    for name in [
        "killed_leader",
        "best_log_first",
        "highest_priority",
        "shortest_timeout",
        "hiccup",
        "lost_proposal",
        "removed_leader",
    ] {
        let mut group = Group::led(3);
        group.peers.values_mut().for_each(|peer| peer.node.fail_over_fast(Patience::Adaptive, Rank::new(0, 1000)));
        (0..6 * ELECTION_TICKS).for_each(|_| group.tick());
        group.sent.clear();
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(name);
        goldenscript::run(&mut Script { group, lost: Vec::new() }, path).expect("a script that runs");
    }
}
