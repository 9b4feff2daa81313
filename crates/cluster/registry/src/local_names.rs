//! The names of the instances that `sixfold dev up` creates. Their daemons are named after their first roles, which a
//! failover changes. Both names work everywhere.

/// `local-1` for the daemon `writer`, `local-2` for `replica-1`, and so on.
#[must_use]
pub fn of_daemon(daemon: &str) -> Option<String> {
    let replica: u8 =
        if daemon == "writer" { 0 } else { daemon.strip_prefix("replica-")?.parse().ok()? };
    Some(format!("local-{}", u16::from(replica) + 1))
}

/// The reverse. Any other name stays as it is.
#[must_use]
pub fn daemon(name: &str) -> String {
    match name.strip_prefix("local-").and_then(|number| number.parse::<u8>().ok()) {
        None | Some(0) => name.to_owned(),
        Some(1) => "writer".to_owned(),
        Some(number) => format!("replica-{}", number - 1),
    }
}
