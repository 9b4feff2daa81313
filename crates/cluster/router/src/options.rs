//! Options beyond [`RouterConfig`](crate::RouterConfig), all of which have defaults.

/// What clients and servers speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// PostgreSQL's protocol.
    #[default]
    Postgres,
    /// MySQL's protocol.
    Mysql,
}

impl Protocol {
    /// The protocol of the engine with this name.
    #[must_use]
    pub fn of_engine(name: &str) -> Protocol {
        if name == "mysql" { Protocol::Mysql } else { Protocol::Postgres }
    }
}

/// Further options; begin with `RouterOptions::default()`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RouterOptions {
    /// The protocol of all endpoints.
    pub protocol: Protocol,
    /// Give each client's socket to its server if that is on this host.
    pub handoff: bool,
    /// Tell servers the address of each client. This needs a router's identity in `tls::installed`.
    pub forward_client_address: bool,
    /// The writer is that of the primary region, while the volume belongs to a global database.
    pub global: bool,
    /// Most clients at once; by default as many as the limit on open files allows.
    pub clients_max: Option<usize>,
}

/// Descriptors for listeners, the control plane, handoffs under way and clients that are being refused.
const RESERVED_FILES: u64 = 256;

impl RouterOptions {
    /// A session takes two descriptors.
    pub(crate) fn clients_max(&self) -> usize {
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let allowed = files.unwrap_or(u64::MAX).saturating_sub(RESERVED_FILES) / 2;
        let clients = self.clients_max.unwrap_or(usize::try_from(allowed).unwrap_or(usize::MAX));
        clients.clamp(1, tokio::sync::Semaphore::MAX_PERMITS / 2)
    }
}
