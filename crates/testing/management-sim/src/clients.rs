//! The application: sessions that stay open on the endpoints of [`MAIN`] and keep committing, and an observer that compares
//! the cluster's status with what a new client would meet.

use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use registry::DbState;
use router::simulated::Endpoint;
use runtime::simulation::{self, Process};
use runtime::{lock, task};

use crate::database::{Failure, Server};
use crate::region::Region;
use crate::trace::require;
use crate::world::{MAIN, OFFICE_HOST, World, below, control, one_in, sleep_ms, spawn, world};

/// A session on a volume that has been replaced ends within this time.
const ENDED_WITHIN: Duration = Duration::from_secs(5);
/// `available` is never untrue for longer.
const UNTRUE_FOR_MAX: Duration = Duration::from_secs(15);
/// After a disturbance, all processes have found the control plane's leader within this time.
const RECOVERED_WITHIN: Duration = Duration::from_secs(15);

/// Starts a client of this endpoint. It runs in the router's process, since its sessions end with that.
pub fn start(endpoint: Weak<Mutex<Endpoint>>) {
    spawn(move || {
        while let Some(endpoint) = endpoint.upgrade() {
            let placed = lock(&endpoint).place();
            drop(endpoint);
            if let Some((address, ended)) = placed {
                run_session(&address, ended);
            }
            sleep_ms(100..400);
        }
    });
}

fn run_session(address: &str, ended: impl Future<Output = ()>) {
    let found = world()
        .servers
        .get(address)
        .filter(|server| server.takes_new_clients())
        .map(|server| server.process);
    let Some(server) = found else { return };
    let (mut ended, overrides_default) = (pin!(ended), one_in(2));
    loop {
        let next_statement = runtime::now() + Duration::from_millis(50 + below(400));
        if task::block_on(task::before(next_statement, &mut ended)).is_some() {
            return;
        }
        let mut world = world();
        if world.commit(server, overrides_default) == Err(Failure::Disconnected) {
            return;
        }
        let is_overdue = world.replaced_for(server).is_some_and(|time| time > ENDED_WITHIN)
            && world.is_undisturbed_for(RECOVERED_WITHIN);
        require(!is_overdue, "sessions-follow-the-name", || {
            format!("a session is still open on {address}, whose volume has been replaced")
        });
    }
}

/// Starts a client that has been given the address of the first writer itself, so that no router moves it.
pub fn start_direct() {
    let writer = |(address, server): (&String, &Server)| {
        server.epoch.map(|_| (address.clone(), server.volume))
    };
    let Some((address, volume)) = world().servers.iter().find_map(writer) else { return };
    Process::new("direct-client", OFFICE_HOST).run(move || {
        loop {
            sleep_ms(100..500);
            let mut world = world();
            let server = world.servers.get(&address);
            // Another cluster may get the address later.
            let is_its = |server: &&Server| server.takes_new_clients() && server.volume == volume;
            if let Some(process) = server.filter(is_its).map(|server| server.process) {
                world.commit(process, true).ok();
            }
        }
    });
}

/// The main thread of `sixfold router --volume main`, with one client.
pub fn run_own_router() {
    let endpoint = Arc::new(Mutex::new(
        Endpoint::of_volume(control(), MAIN).expect("a thread can be started"),
    ));
    start(Arc::downgrade(&endpoint));
    loop {
        runtime::sleep(Duration::from_secs(3600));
    }
}

/// Whether a new client of this region's [`MAIN`] could commit now, if it were led to the right server.
pub fn can_commit(world: &mut World, region: Region) -> bool {
    let volume = world.records(region).volume_named(MAIN);
    let serving = world.servers.values().filter(|server| {
        Some(server.volume) == volume && server.takes_new_clients() && !server.refuses_commits
    });
    let serving: Vec<Process> = serving.map(|server| server.process).collect();
    serving.into_iter().any(|server| world.writable(server).is_ok())
}

/// Checks that the cluster and its writer are not shown as available for long while no client can commit.
pub fn observe_status() {
    Process::new("observer", OFFICE_HOST).run(|| {
        let (control, mut last_true, mut last_epoch) = (control(), simulation::time(), None);
        loop {
            sleep_ms(900..1_100);
            let is_shown = control.observe_cluster(MAIN).is_ok_and(|status| {
                status.state == DbState::Available
                    && status
                        .instances
                        .iter()
                        .any(|instance| instance.is_writer && instance.state == DbState::Available)
            });
            let mut world = world();
            // A failover may fit between two looks, and the next writer has its own time to be found faulty.
            let volume = world.east.volume_named(MAIN);
            let own = world.servers.values().filter(|server| Some(server.volume) == volume);
            let epoch = own.filter_map(|server| server.epoch).max();
            if std::mem::replace(&mut last_epoch, epoch) != epoch
                || !is_shown
                || can_commit(&mut world, Region::East)
                || !world.is_undisturbed_since(last_true)
            {
                last_true = simulation::time();
            }
            require(simulation::time() - last_true < UNTRUE_FOR_MAX, "available-is-true", || {
                "the cluster is shown as available, and no new client can commit".to_owned()
            });
        }
    });
}
