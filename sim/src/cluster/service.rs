//! A machine outside the simulated cluster, for a process such as a discovery server or a proxy.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle};
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim_world::clock::{self, MachineClock};
use quorate_sim_world::disk::{Death, SimDisk};
use quorate_sim_world::net::{MachineId, machine_name, member_ip};
use quorate_sim_world::process::reactors::Reactors;
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_sim_world::{World, lock};

/// A machine that runs one service at a time. Its disk outlives the processes.
pub struct ServiceMachine {
    machine: MachineId,
    /// The name of the service, for the story.
    name: &'static str,
    world: Arc<World>,
    disk: Arc<SimDisk>,
    clock: Arc<MachineClock>,
    process: Mutex<Option<NodeHandle>>,
}

impl ServiceMachine {
    /// Makes machine number `machine`, which no member has. The process does not run yet.
    pub fn new(world: &Arc<World>, machine: MachineId, name: &'static str) -> Self {
        world.net.add_machine(machine, &machine_name(machine), member_ip(machine));
        Self {
            machine,
            name,
            world: Arc::clone(world),
            disk: SimDisk::new(machine, world.rng(&format!("disk of the {name}")), world.trace.clone()),
            clock: Arc::new(MachineClock::new(Duration::from_secs(1))),
            process: Mutex::default(),
        }
    }

    /// The number of the machine in the network.
    pub fn machine(&self) -> MachineId {
        self.machine
    }

    /// The disk of the machine.
    pub fn disk(&self) -> &Arc<SimDisk> {
        &self.disk
    }

    /// Starts the process. Its work must not end by itself.
    pub fn start(&self, work: impl FnOnce(Rt) -> BoxFuture<'static, ()>) {
        let name = self.name;
        self.world.tell(format!("the {name} starts"));
        self.world.net.power_returned(self.machine);
        let node = self.world.new_node(name);
        let rt: Rt = Arc::new(SimRuntime {
            machine: self.machine,
            node: node.clone(),
            clock: Arc::clone(&self.clock),
            disk: self.disk.begin_process(),
            net: Arc::clone(&self.world.net),
            tls: OnceLock::new(),
            is_timeless: false,
            secures_all: false,
            wakes: Arc::clone(&self.world.wakes),
            rng: Arc::new(Mutex::new(self.world.rng(&format!("{name} at {:?}", clock::now())))),
            trace: self.world.trace.clone(),
            reactors: Reactors::new(1),
            busy_percent: 0,
        });
        let work = work(Rt::clone(&rt));
        rt.spawn(Box::pin(async move {
            work.await;
            panic!("the {name} ends");
        }));
        *lock(&self.process) = Some(node);
    }

    /// Ends the process.
    pub fn end(&self, death: Death) {
        let Some(node) = lock(&self.process).take() else { return };
        self.disk.end_process(death, clock::now());
        match death {
            Death::Exit | Death::Kill => self.world.net.process_died(self.machine),
            Death::PowerFailure => self.world.net.power_failed(self.machine),
        }
        Handle::current().kill(node.id());
        self.world.tell(format!("the {} dies: {death:?}", self.name));
    }
}
