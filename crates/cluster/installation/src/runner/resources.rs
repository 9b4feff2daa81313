//! What this host has for instances with a class.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use admin::engines;
use procfs::{Current as _, Meminfo};
use registry::sizes::Resources;

/// Finding the releases runs each server, and they change only with a package.
const FRESH_FOR: Duration = Duration::from_secs(300);
/// A development cluster shares its machine with everything else.
const DEVELOPMENT_BYTES_MAX: u64 = 4 << 30;

/// With when its releases were found.
pub(super) struct Inventory(Mutex<(Resources, Option<Instant>)>);

impl Inventory {
    pub fn new(given: Option<u64>, is_development: bool, enforces_limits: bool) -> Inventory {
        let total = Meminfo::current().map_or(0, |memory| memory.mem_total);
        let default =
            if is_development { DEVELOPMENT_BYTES_MAX.min(total / 4) } else { total / 4 * 3 };
        let resources = Resources {
            memory_bytes: given.unwrap_or(default),
            cpus: std::thread::available_parallelism().map_or(1, usize::from) as u64,
            is_strict: given.is_some(),
            enforces_limits,
            ..Resources::default()
        };
        Inventory(Mutex::new((resources, None)))
    }

    pub fn get(&self) -> Resources {
        let (resources, found) = &mut *env::lock(&self.0);
        if found.is_none_or(|at| at.elapsed() > FRESH_FOR) {
            for engine in engines::all() {
                let releases = engine.releases().into_iter().map(|(_, release)| release).collect();
                resources.releases.insert(engine.profile().name.to_owned(), releases);
            }
            *found = Some(Instant::now());
        }
        resources.clone()
    }
}
