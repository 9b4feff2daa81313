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

/// The zone that a writer and its replicas agree on.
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
    /// `named` finds a zone as `SET` does.
    pub fn on(name: &str, named: impl Fn(&str) -> Option<Zone>) -> Option<Agreed> {
        // SAFETY: the name is terminated.
        let host_name = unsafe { CStr::from_ptr(required::<*const c_char>(c"system_time_zone")) };
        let zone = named(name)?;
        let host = named("SYSTEM").filter(|_| host_name == c"UTC");
        let all_utc = [named("+00:00"), named("UTC"), host];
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
