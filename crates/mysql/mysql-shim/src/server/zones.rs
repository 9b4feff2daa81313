//! A session's time zone, and the one in which replicas compute stored generated columns (rule M27).

use std::cell::Cell;
use std::ffi::{CStr, c_char};

use super::symbols::{Session, required};
use super::tables::read;
use super::variables::KNOWN;

/// No method of a zone has more arguments, and all are words.
type Method = unsafe extern "C" fn(usize, usize, usize) -> usize;

/// The address of one of the server's zones, which live as long as it does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Zone(usize);

/// The zone that all servers of a cluster agree on: their default, or UTC if that is the host's.
#[derive(Clone, Copy)]
pub struct Agreed {
    pub zone: Zone,
    /// The same under other names.
    aliases: [Option<Zone>; 3],
}

impl Zone {
    pub fn of(session: Session) -> Zone {
        // SAFETY: the session is this thread's.
        Zone(unsafe { *KNOWN.time_zone.stored(session) })
    }
}

impl Agreed {
    /// Once the server has started, and before a session can change its default. `named` finds a zone as `SET` does.
    pub fn find(named: impl Fn(&str) -> Option<Zone>) -> Option<Agreed> {
        // SAFETY: the default is the address of a zone, and the name is terminated.
        let (default, host_name) = unsafe {
            let name = CStr::from_ptr(required::<*const c_char>(c"system_time_zone"));
            (Zone(*KNOWN.time_zone.global()), name)
        };
        let host = named("SYSTEM")?;
        let utc = named("+00:00")?;
        let zone = if default == host { utc } else { default };
        let all_utc = [Some(utc), named("UTC"), (host_name == c"UTC").then_some(host)];
        let aliases = if all_utc.contains(&Some(zone)) { all_utc } else { [None; 3] };
        Some(Agreed { zone, aliases })
    }

    pub fn is(self, zone: Zone) -> bool {
        zone == self.zone || self.aliases.contains(&Some(zone))
    }
}

/// Runs `work` with the session in another zone.
pub fn within<T>(session: Session, zone: Zone, work: impl FnOnce() -> T) -> T {
    let place = KNOWN.time_zone.stored::<usize>(session);
    // SAFETY: the session is this thread's.
    let own = unsafe { place.replace(zone.0) };
    let result = work();
    // SAFETY: as above.
    unsafe { place.write(own) };
    result
}

/// Stands in for a zone, and notes whether it is used.
#[repr(C)]
struct Watched {
    methods: &'static [Method; 4],
    real: Zone,
    is_used: Cell<bool>,
}

/// Runs `work`, and says whether it has used the session's zone.
pub fn watch<T>(session: Session, work: impl FnOnce() -> T) -> (T, bool) {
    // The destructors follow these.
    static METHODS: [Method; 4] = [forward::<0>, forward::<1>, forward::<2>, forward::<3>];
    let real = Zone::of(session);
    let watched = Watched { methods: &METHODS, real, is_used: Cell::new(false) };
    let result = within(session, Zone(std::ptr::from_ref(&watched).expose_provenance()), work);
    (result, watched.is_used.get())
}

unsafe extern "C" fn forward<const METHOD: usize>(
    zone: usize,
    first: usize,
    second: usize,
) -> usize {
    // SAFETY: only a `Watched` has these methods. The arguments are passed on.
    unsafe {
        let Watched { real, is_used, .. } = &*std::ptr::with_exposed_provenance::<Watched>(zone);
        is_used.set(true);
        std::mem::transmute::<usize, Method>(read(read(real.0, 0), METHOD))(real.0, first, second)
    }
}
