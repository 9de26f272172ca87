//! Draws an incident: a cluster, its load, up to two faults, and what an operator does beside them.

use std::fmt::Write as _;

use quorate_sim_world::rng::Rng;

/// Which members a cause must name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Whose {
    /// Some of the culprits, and no other member.
    Culprits,
    /// At least one culprit: a link has two ends.
    Links,
    Any,
}

/// A kind of fault.
pub struct Fault {
    pub name: &'static str,
    /// The kinds of causes that name it, and those that name only a part of it.
    pub right: &'static [&'static str],
    pub partly: &'static [&'static str],
    pub whose: Whose,
    /// How often it is drawn in the simulator, and on real processes.
    odds: [u64; 2],
    /// True if the cluster is whole again after it, so that another fault can follow.
    passes: bool,
    write: fn(&mut Script),
}

/// For a few seconds, a cut link and a slow one do the same: TCP delivers the bytes late.
const STALL: &str = "network-stall";

const EXITS: &[&str] = &["member-crashed", "member-down"];

const fn passing(
    name: &'static str,
    right: &'static [&'static str],
    whose: Whose,
    odds: [u64; 2],
    write: fn(&mut Script),
) -> Fault {
    Fault { name, right, partly: &[], whose, odds, passes: true, write }
}

/// A fault of one member that may also end its process.
const fn lasting(name: &'static str, right: &'static [&'static str], odds: [u64; 2], write: fn(&mut Script)) -> Fault {
    Fault { name, right, partly: EXITS, whose: Whose::Culprits, odds, passes: false, write }
}

pub const SKEW: &Fault = &FAULTS[0];

pub static FAULTS: [Fault; 19] = [
    passing("clock skew", &["clock-drift"], Whose::Links, [0, 0], |_| {}),
    passing("pause", &["frozen-member"], Whose::Culprits, [14, 14], |it| it.strike_some("pause $F", "resume $F")),
    passing("kill", &["member-crashed", "member-down", "lost-majority"], Whose::Culprits, [8, 10], |it| {
        it.strike_some("kill $F", "start $F");
    }),
    passing("power failure", &["member-crashed", "member-down", "lost-majority"], Whose::Culprits, [5, 0], |it| {
        it.strike_some("crash $F", "start $F");
    }),
    passing("partition", &["partition", STALL], Whose::Links, [10, 10], |it| {
        it.choose_some();
        it.for_a_while("partition $F from all but $F", "heal");
    }),
    passing("one link", &["partition", STALL], Whose::Links, [3, 3], |it| {
        it.choose("a follower");
        it.for_a_while("partition $F from the leader", "heal");
    }),
    passing("one-way cut", &["one-way-link", "partition", STALL], Whose::Links, [7, 7], |it| {
        it.choose_one();
        let cut = *it.rng.pick(&["partition $F from all but $F one-way", "partition all but $F from $F one-way"]);
        it.for_a_while(cut, "heal");
    }),
    passing("MTU black hole", &["partition", "one-way-link", STALL], Whose::Links, [5, 5], |it| {
        it.values = "pods";
        it.choose_one();
        it.for_a_while("cut large packets $F -> all but $F\ncut large packets all but $F -> $F", "heal");
    }),
    passing("slow disk", &["slow-disk"], Whose::Culprits, [14, 14], |it| {
        let slow = format!("slow disk of $F to {}%", it.rng.magnitude(80_000, 800_000));
        it.strike_some(&slow, "heal disk of $F");
    }),
    passing("slow network", &["slow-network", STALL], Whose::Any, [7, 7], |it| {
        let latency = it.rng.magnitude(300, 2200);
        let slow = format!("network latency {latency}ms spread {}ms", it.rng.between(1, latency / 2));
        it.choose("all");
        it.for_a_while(&slow, "heal network");
    }),
    passing("packet loss", &["slow-network", "partition", "one-way-link", STALL], Whose::Any, [3, 0], |it| {
        let lossy = format!("network latency 1ms spread 1ms loss {}%", it.rng.between(15, 50));
        it.choose("all");
        it.for_a_while(&lossy, "heal network");
    }),
    Fault {
        whose: Whose::Any,
        ..lasting("full quota", &["quota-full"], [3, 3], |it| {
            it.options.push("quota-backend-bytes 1000000".to_owned());
            it.choose("all");
            it.add("try put large = 1 padded to 800000 bytes\ntry put large = 2 padded to 800000 bytes");
            it.wait(3000, 25_000);
            it.add("delete large\ntry compact");
            (1..=it.members).for_each(|member| it.add(&format!("try defragment at m{member}")));
            it.add("disarm alarms");
        })
    },
    lasting("full disk", &["disk-full"], [4, 0], |it| {
        it.strike_some("leave 1024 bytes on disk of $F", "free disk of $F")
    }),
    lasting("disk errors", &["disk-error"], [3, 0], |it| {
        it.choose_one();
        it.for_a_while("fail disk of $F syncs 50%", "heal disk of $F");
    }),
    lasting("lost volume", &["wiped-member"], [3, 4], |it| it.damage("wipe $F")),
    lasting("damaged WAL", &["corrupt-data"], [2, 3], |it| it.damage("stop $F\nflip a bit in the log of $F")),
    lasting("lost database", &["corrupt-data"], [2, 0], |it| {
        it.choose_one();
        it.for_a_while("delete the database of $F", "start $F");
    }),
    lasting("rolled-back volume", &["lost-writes"], [2, 0], |it| {
        it.damage("take an image of $F\nstart $F\nexpect $F serves within 60s\nput 20 keys\nput back the image of $F");
    }),
    lasting("removed member", &["removed-member"], [2, 3], |it| {
        it.choose("a follower");
        it.add("remove $F\nexpect $F ended within 30s\nkill $F");
        it.wait(2000, 9000);
        it.add("expect start $F fails");
    }),
];

/// A scenario, and its faults. The members of the fault with index n have the name `Fn`, and its end the name `En`.
pub struct Drawn {
    pub text: String,
    pub faults: Vec<&'static Fault>,
}

/// A scenario that is being written.
struct Script {
    rng: Rng,
    members: u64,
    /// The size of the clients' values.
    values: &'static str,
    options: Vec<String>,
    lines: String,
    /// The index of the present fault, and whether the logs end before it does.
    number: usize,
    stays: bool,
}

impl Script {
    fn add(&mut self, deeds: &str) {
        for deed in deeds.replace("$F", &format!("F{}", self.number)).lines() {
            let _ = writeln!(self.lines, "then  {deed}");
        }
    }

    fn wait(&mut self, least_ms: u64, most_ms: u64) {
        let _ = writeln!(self.lines, "after {}ms  wait", self.rng.magnitude(least_ms, most_ms));
    }

    fn choose(&mut self, who: &str) {
        self.add(&format!("let $F be {who}"));
    }

    fn choose_one(&mut self) {
        let who = if self.rng.percent(65) { "the leader" } else { "a follower" };
        self.choose(who);
    }

    /// One member, or all but one or two.
    fn choose_some(&mut self) {
        if self.rng.percent(70) {
            return self.choose_one();
        }
        self.add(if self.members > 3 { "let Spared be a member, a follower" } else { "let Spared be a member" });
        self.choose("all but Spared");
    }

    fn strike_some(&mut self, begin: &str, end: &str) {
        match self.rng.percent(10) {
            true => self.choose("all"),
            false => self.choose_some(),
        }
        self.for_a_while(begin, end);
    }

    fn for_a_while(&mut self, begin: &str, end: &str) {
        self.add(begin);
        self.wait(if self.stays { 8000 } else { 1500 }, 30_000);
        if !self.stays {
            self.add(&format!("{end}\nlet E{} be all", self.number));
        }
    }

    /// Harms the files of one member, which then cannot start.
    fn damage(&mut self, deeds: &str) {
        self.choose_one();
        self.add(deeds);
        self.wait(1000, 8000);
        self.add("try start $F");
        self.wait(5000, 15_000);
        self.add("lose $F");
    }

    /// Something that an operator does to a healthy cluster.
    fn chore(&mut self) {
        let chore = *self.rng.pick(&[
            "let R be a member\nstop R\nstart R\nexpect all serves within 60s",
            "try move leader to a follower",
            "try compact\ntry defragment at a follower",
        ]);
        self.add(chore);
        self.wait(3000, 12_000);
    }

    fn fault(&mut self, is_real: bool, must_pass: bool) -> &'static Fault {
        let odds = |fault: &Fault| if must_pass && !fault.passes { 0 } else { fault.odds[usize::from(is_real)] };
        let lots = Vec::from_iter(FAULTS.iter().flat_map(|fault| (0..odds(fault)).map(move |_| fault)));
        let fault = *self.rng.pick(&lots);
        (fault.write)(self);
        self.number += 1;
        fault
    }
}

/// The incident of `seed`. With `is_real` it has only faults that real processes can play.
pub fn draw(seed: u64, is_real: bool) -> Drawn {
    let mut rng = Rng::new(seed, "incident");
    let (members, values) =
        (if rng.percent(20) { 5 } else { 3 }, *rng.pick(&["padding 10", "padding 100", "padding 1000"]));
    let (heartbeat, election) =
        *rng.pick(&[(100, 1000), (100, 1000), (100, 1000), (50, 500), (100, 2500), (250, 2500)]);
    let mut options = vec![format!("heartbeat-interval {heartbeat}"), format!("election-timeout {election}")];
    options.push(format!("pre-vote {}", rng.percent(80)));
    options.extend((!is_real && rng.percent(15)).then(|| "fast-failover false".to_owned()));
    let mut script = Script { rng, members, values, options, lines: String::new(), number: 0, stays: false };
    let mut faults = Vec::new();
    script.add("expect all serves within 60s");
    if !is_real && script.rng.percent(8) {
        let skew = format!("move clock of $F by {}", script.rng.pick(&["+3s", "-40s", "+2h"]));
        script.choose("a member");
        script.add(&skew);
        script.number += 1;
        faults.push(SKEW);
    }
    script.wait(6000, 12_000);
    if script.rng.percent(20) {
        script.chore();
    }
    if script.rng.percent(20) {
        faults.push(script.fault(is_real, true));
        script.add("expect all serves within 120s");
        script.wait(3000, 20_000);
    }
    if script.rng.percent(96) {
        script.stays = script.rng.percent(15);
        faults.push(script.fault(is_real, false));
    }
    if !script.stays {
        script.wait(6000, 15_000);
    }
    let rate = *script.rng.pick(&[2, 10, 30]);
    let mut text =
        format!("title: Incident {seed}\nsource: drawn\nthen: See the timeline.\ncluster: {members} members\n");
    script.options.iter().for_each(|option| text += &format!("option: {option}\n"));
    text += &format!("load: 2 register at {rate} calls a second {}\n", script.values);
    // Only a run with a budget is measured.
    Drawn { text: text + "budget: at most 1000 elections\n\n" + &script.lines, faults }
}
