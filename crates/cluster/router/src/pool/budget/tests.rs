//! The budget's limits and its order, without PgBouncer.

use registry::pool_access::{Access, RoleAttributes};

use super::*;

fn endpoint(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn pool(role: &str) -> PoolName {
    PoolName { database: "shop".to_owned(), role: role.to_owned() }
}

/// The role `limited` may have two connections on this router. Each demand is a role, its connections and its waiting clients.
fn share(limit: u32, demands: &[(&str, u32, u32)]) -> Share {
    let attributes = RoleAttributes { limit: Some(7), ..RoleAttributes::default() };
    let access = Access {
        roles: vec![("limited".to_owned(), String::new())],
        role_attributes: [("limited".to_owned(), attributes)].into(),
        ..Access::default()
    };
    let demands = demands.iter().map(|&(role, connected, waiting_clients)| {
        (pool(role), Demand { connected, busy: connected, waiting_clients })
    });
    let accounts = Arc::new(Accounts::new(&access, &mut Vec::new()));
    Share { limit, sharers: 3, accounts, is_on_writer: true, demands: demands.collect() }
}

#[test]
fn no_limit_is_passed_and_no_connection_waits_without_a_reason() {
    let (mut budget, mut now, mut random) = (Budget::default(), Instant::now(), 1_u64);
    let mut below = |count: usize| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (random >> 33) as usize % count
    };
    let endpoints = [endpoint(1), endpoint(2)];
    endpoints.iter().for_each(|endpoint| budget.set_share(*endpoint, share(5, &[]), now));
    let mut open = Vec::new();
    for _ in 0..2_000 {
        now += REFUSED_WITHIN;
        if below(16) >= open.len() {
            let role = ["limited", "a", "b"][below(3)];
            let (ticket, state) = budget.request(endpoints[below(2)], pool(role), now);
            open.push((ticket, role == "limited", state));
        } else {
            budget.release(open.remove(below(open.len())).0, now);
        }
        let states = |of_limited: bool| -> Vec<bool> {
            let own = open.iter().filter(|(_, is_limited, _)| *is_limited == of_limited);
            own.map(|(_, _, state)| *state.borrow() == State::Granted).collect()
        };
        let granted = |states: &[bool]| states.iter().filter(|is_granted| **is_granted).count();
        let (limited, others) = (states(true), states(false));
        assert!(granted(&limited) <= 2);
        assert_eq!(
            granted(&limited) + granted(&others),
            (limited.len().min(2) + others.len()).min(5)
        );
        assert!(others.is_sorted_by(|earlier, later| earlier >= later), "one was overtaken");
    }
}

#[test]
fn busy_pools_divide_what_the_others_leave() {
    let size = |demands: &[_]| {
        let mut budget = Budget::default();
        budget.set_share(endpoint(1), share(20, demands), Instant::now());
        budget.advice(endpoint(1)).pool_size
    };
    assert_eq!(size(&[("a", 0, 0), ("b", 0, 0), ("c", 5, 90)]), 20);
    assert_eq!(size(&[("limited", 2, 50), ("a", 4, 0), ("b", 1, 90), ("c", 5, 90)]), 7);
}

#[test]
fn a_role_at_its_own_limit_takes_nothing_from_others() {
    let (mut budget, now) = (Budget::default(), Instant::now());
    budget.set_share(endpoint(1), share(3, &[("limited", 2, 9), ("a", 1, 0), ("b", 0, 1)]), now);
    for role in ["limited", "limited", "a", "limited"] {
        budget.request(endpoint(1), pool(role), now);
    }
    assert_eq!(budget.advice(endpoint(1)).starved_since, None);
    budget.request(endpoint(1), pool("b"), now);
    assert_eq!(budget.advice(endpoint(1)).starved_since, Some(now));
}

#[test]
fn a_pool_that_the_server_has_refused_waits_while_it_has_another_connection() {
    let (mut budget, now) = (Budget::default(), Instant::now());
    budget.set_share(endpoint(1), share(9, &[]), now);
    let [kept, refused] = [(); 2].map(|()| budget.request(endpoint(1), pool("limited"), now).0);
    budget.release(refused, now);
    let (_, next) = budget.request(endpoint(1), pool("limited"), now);
    assert_eq!(*next.borrow(), State::Waiting);
    budget.release(kept, now);
    assert_eq!(*next.borrow(), State::Granted);
}
