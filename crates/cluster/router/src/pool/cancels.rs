//! Gets cancel requests through PgBouncer without harm to its other clients (rule `cancels-withdraw-logins`).
//!
//! PgBouncer opens one connection at a time for each pool, and needs a new one for each cancel request. So a login that waits for
//! the budget has to make way. Closing it would count as a failed login, and PgBouncer would disconnect the pool's clients the next
//! time that it had no server connection. The router *withdraws* it instead: it accepts the login itself, reports a time zone that
//! no client has, and resets the connection. PgBouncer cannot send its `SET TimeZone`, and puts the client back in the queue.

use std::io::Write as _;
use std::net::TcpStream;

use env::lock;
use pgwire::frames::message;

use super::budget::State;
use super::gate::Gate;
use super::process::PgBouncer;
use super::stuck::Look;

/// Has the logins give up that keep a cancel request waiting.
pub(super) fn make_way(gate: &Gate, bouncer: &mut PgBouncer, pools: &[Look]) -> anyhow::Result<()> {
    let is_blocked = |pool: &Look| pool.waiting_cancels > 0 && pool.logins > 0;
    if !pools.iter().any(is_blocked) {
        return Ok(());
    }
    let with_parameters = bouncer.pools_with_parameters()?;
    for Look { name, .. } in pools.iter().filter(|pool| is_blocked(pool)) {
        // Otherwise PgBouncer would tell the pool's new clients the parameters of the withdrawn login.
        let how = if with_parameters.contains(name) { State::Withdrawn } else { State::Ended };
        lock(&gate.budget).stop_waiting(gate.endpoint, name, how);
    }
    Ok(())
}

/// Withdraws every waiting login that can be, so that a reconnect need not wait for them.
pub(super) fn withdraw_all(
    gate: &Gate,
    bouncer: &mut PgBouncer,
    pools: &[Look],
) -> anyhow::Result<()> {
    let with_parameters = bouncer.pools_with_parameters()?;
    for Look { name, .. } in pools.iter().filter(|pool| pool.logins > 0 && pool.busy > 0) {
        if with_parameters.contains(name) {
            lock(&gate.budget).stop_waiting(gate.endpoint, name, State::Withdrawn);
        }
    }
    Ok(())
}

/// Finishes what the gate has left to the supervisor.
pub(super) fn finish(gate: &Gate, bouncer: &mut PgBouncer) -> anyhow::Result<()> {
    let logins = std::mem::take(&mut *lock(&gate.withdrawn_logins));
    let requests = std::mem::take(&mut *lock(&gate.forwarded_cancels));
    if !logins.is_empty() {
        // It must not see the reply before the reset.
        bouncer.while_stopped(|| logins.into_iter().for_each(withdraw))?;
    }
    if !requests.is_empty() {
        bouncer.end_cancel_requests(requests)?;
    }
    Ok(())
}

fn withdraw(mut login: TcpStream) {
    let reply =
        [message(b'R', &[&[0; 4]]), message(b'S', &[b"TimeZone\0none\0"]), message(b'Z', &[b"I"])];
    // PgBouncer may have closed it meanwhile.
    login.write_all(&reply.concat()).ok();
    // Unlike closing it, this works even while a process that is being started has a copy of the descriptor.
    rustix::net::connect_unspec(&login).ok();
}
