//! PgBouncer's configuration files. Pure.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use registry::pool_access::Access;
use registry::pooling::{Pooler, WAIT_SECONDS_DEFAULT};

use super::lookup::CHECK_QUERY;
use super::names::{BUILT_IN_USER, CONSOLE_USER, LOOKUP_USER, quoted};
use super::{rules, tls};

pub(super) const FILES: usize = 6;
/// How long the router holds a server login while there is no server or no budget. Clients have their own, shorter timeouts, and
/// PgBouncer would turn them away at once after a failed login.
pub(crate) const HOLD_FOR: Duration = Duration::from_hours(30 * 24);
/// Connections are replaced so often, which spreads them over replicas that have been added.
const SERVER_LIFETIME_SECONDS: &str = "600";
const LOGIN_SECONDS_MIN: u32 = 60;
const LOGIN_SECONDS_MAX: u32 = 600;
/// The setting that comes last and names the version of the files. It has no other effect, as PgBouncer does not log to syslog.
pub(super) const MARKER: &str = "syslog_ident";

/// PgBouncer's major and minor version.
pub(super) type Version = (u32, u32);

/// What stays the same for the life of a process.
pub(super) struct Fixed {
    pub listen: SocketAddr,
    pub servers: SocketAddr,
    pub version: Version,
    pub clients_max: u64,
    /// The abstract name under which its console's socket is.
    pub sockets: String,
    pub console_password: String,
    pub lookup_query: String,
    /// In the order of [`contents`].
    pub paths: [String; FILES],
}

/// What takes a reload to change.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Configuration {
    pub rules: String,
    pub tls: Option<Tls>,
    pub idle_client_seconds: u32,
    pub login_seconds: u32,
}

#[derive(Clone, Default, PartialEq)]
pub(super) struct Tls {
    pub restrictions: String,
    certificate: String,
    key: String,
    authorities: String,
}

impl Configuration {
    /// With the certificate of `local`, a server in this region, if that has one.
    pub fn new(
        version: Version,
        pooler: &Pooler,
        access: &Access,
        local: &Access,
        unsupported: &mut Vec<String>,
    ) -> anyhow::Result<Configuration> {
        let restrictions = access
            .tls
            .as_ref()
            .map(|server| tls::restrictions(server, version >= (1, 25), unsupported));
        let restrictions = restrictions.transpose()?.unwrap_or_default();
        let tls = access.certificate.as_ref().map(|own| {
            let (certificate, key) = local.certificate.as_ref().unwrap_or(own).clone();
            // Without a file of its own, PgBouncer needs the system's, which a minimal host lacks.
            let authorities = access.client_authorities.as_ref().unwrap_or(&certificate).clone();
            Tls { restrictions, certificate, key, authorities }
        });
        Ok(Configuration {
            rules: rules::translate(
                &access.rules,
                pooler.requires_tls || access.requires_tls,
                unsupported,
            ),
            tls,
            idle_client_seconds: pooler.idle_client_seconds.unwrap_or(0),
            login_seconds: login_seconds(pooler),
        })
    }
}

/// What changes from moment to moment, without a reload.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Tuning {
    pub pool_size: u32,
    /// Each server connection is closed after its transaction (rule T402).
    pub recycles: bool,
    /// Idle server connections are closed at PgBouncer's next round, of which there are three a second.
    pub closes_idle: bool,
    /// How long a client may wait for a server connection, if there is a limit.
    pub wait_seconds: Option<u32>,
}

impl Tuning {
    pub fn lifetime(self) -> &'static str {
        if self.recycles { "0" } else { SERVER_LIFETIME_SECONDS }
    }

    pub fn settings(self) -> [(&'static str, String); 4] {
        [
            ("default_pool_size", self.pool_size.to_string()),
            ("server_lifetime", self.lifetime().to_owned()),
            ("server_idle_timeout", if self.closes_idle { "0.05" } else { "60" }.to_owned()),
            ("query_wait_timeout", self.wait_seconds.unwrap_or(0).to_string()),
        ]
    }
}

pub(super) fn wait_seconds(pooler: &Pooler) -> Option<u32> {
    Some(pooler.wait_seconds.unwrap_or(WAIT_SECONDS_DEFAULT)).filter(|seconds| *seconds > 0)
}

/// While there is no server, a login waits about as long as a transaction would.
pub(super) fn login_seconds(pooler: &Pooler) -> u32 {
    wait_seconds(pooler).unwrap_or(u32::MAX).clamp(LOGIN_SECONDS_MIN, LOGIN_SECONDS_MAX)
}

/// The settings, the users, the rules, the certificate, the key and the authorities. `reloads` counts from the start.
///
/// The users never change. PgBouncer would keep one that has left the file, with an empty secret.
pub(super) fn contents(
    fixed: &Fixed,
    wanted: &Configuration,
    tuning: Tuning,
    reloads: u64,
) -> [String; FILES] {
    let user = |name| format!("{} {}\n", quoted(name), quoted(&fixed.console_password));
    let users = [CONSOLE_USER, LOOKUP_USER, BUILT_IN_USER].map(user).concat();
    let Tls { certificate, key, authorities, .. } = wanted.tls.clone().unwrap_or_default();
    [
        settings(fixed, wanted, tuning, reloads),
        users,
        wanted.rules.clone(),
        certificate,
        key,
        authorities,
    ]
}

fn settings(fixed: &Fixed, wanted: &Configuration, tuning: Tuning, reloads: u64) -> String {
    let Fixed { listen, servers, clients_max, sockets, .. } = fixed;
    let [_, users, rules, certificate, key, authorities] = &fixed.paths;
    // As a global setting, `auth_user` would start lookups in the console's database, which never end.
    let mut text = format!(
        "[databases]\n* = host={} port={} auth_user={LOOKUP_USER}\n[pgbouncer]\n",
        servers.ip(),
        servers.port()
    );
    text.extend(wanted.tls.iter().map(|tls| tls.restrictions.as_str()));
    let mut set = |name: &str, value: &dyn std::fmt::Display| {
        writeln!(text, "{name} = {value}").expect("a string")
    };
    // Unlike the other endpoints, PgBouncer takes no IPv4 clients on an IPv6 socket.
    let is_everywhere = listen.is_ipv6() && listen.ip().is_unspecified();
    set("listen_addr", &if is_everywhere { "*".to_owned() } else { listen.ip().to_string() });
    set("listen_port", &listen.port());
    set("listen_backlog", &4096);
    set("unix_socket_dir", &format!("@{sockets}"));
    set("admin_users", &CONSOLE_USER);
    set("auth_type", &"hba");
    set("auth_file", users);
    set("auth_query", &fixed.lookup_query);
    set("server_check_query", &CHECK_QUERY);
    set("auth_hba_file", rules);
    set("pool_mode", &"transaction");
    set("max_client_conn", clients_max);
    for (name, value) in tuning.settings() {
        set(name, &value);
    }
    set("server_tls_sslmode", &"prefer");
    // New rules cannot wait for a good moment to reconnect. With a bad value here, a reload takes them and leaves TLS alone.
    if reloads > 0 {
        set("server_tls_protocols", &"not_reloaded_on_purpose");
    }
    // Loading TLS must end the server logins under way, which would go on with freed settings and crash PgBouncer. From 1.24 on it
    // does so only if a setting for servers has changed, so this excludes another unknown cipher each time.
    set("server_tls_ciphers", &format!("HIGH:MEDIUM:!aNULL:!reload{reloads}"));
    set("server_connect_timeout", &HOLD_FOR.as_secs());
    set("server_login_retry", &0.05);
    set("client_login_timeout", &wanted.login_seconds);
    // Anybody can make up databases. A client that is logging in does not keep its own from being freed.
    set("autodb_idle_timeout", &(LOGIN_SECONDS_MAX + 60));
    set("client_idle_timeout", &wanted.idle_client_seconds);
    set("ignore_startup_parameters", &"extra_float_digits");
    for name in ["log_connections", "log_disconnections", "log_stats"] {
        set(name, &0);
    }
    if fixed.version >= (1, 21) {
        set("max_prepared_statements", &200);
    }
    set("client_tls_sslmode", &if wanted.tls.is_some() { "allow" } else { "disable" });
    set("client_tls_cert_file", certificate);
    set("client_tls_key_file", key);
    set("client_tls_ca_file", authorities);
    set(MARKER, &reloads);
    text
}
