//! Tests of memory admission and eviction order.

use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;

use super::*;

const MIB: usize = 1 << 20;

/// Reserves 4 MiB for clients and 8 MiB for Milvus; 12 MiB are shared.
fn budget() -> Arc<MemoryBudget> {
    MemoryBudget::new(32 * MIB, u64::MAX)
}

type Caller = (Arc<MemoryAccount>, MemoryCharge, Option<CallGuard>);

/// Returns a caller with an in-flight call.
fn caller(budget: &Arc<MemoryBudget>, group: CallerGroup, host: u8, bytes: usize) -> Caller {
    let account = budget.open_account(group, Some(IpAddr::from([10, 0, 0, host])));
    let charge = MemoryCharge::new(&account, bytes);
    let call = CallGuard::new(&account);
    (account, charge, Some(call))
}

fn count_evicted(callers: &[Caller]) -> usize {
    callers.iter().filter(|(account, ..)| account.group() == CallerGroup::Evicted).count()
}

#[test]
fn the_size_follows_the_memory_that_the_caches_leave() {
    let mut config = Config::default();
    for (memory, expected) in [(1024, 288), (4096, 1824), (256, 128), (1 << 20, 2048)] {
        config.node.memory_bytes = memory << 20;
        assert_eq!(bytes_for_callers(&config), expected * MIB);
    }
}

#[test]
fn a_lone_caller_leaves_room_and_small_calls_always_pass() {
    let budget = budget();
    let [(_, first, _a), (_, second, _b), (_, third, _c)] =
        [(); 3].map(|()| caller(&budget, CallerGroup::Clients, 1, 0));
    assert!(!first.try_set(11 * MIB) && first.try_set(10 * MIB));
    assert!(!second.try_set(5 * MIB) && second.try_set(4 * MIB));
    second.set(6 * MIB - 1000);
    assert!(!third.try_set(MIB) && third.try_set(1000));
}

#[test]
fn the_heaviest_address_loses_its_connections() {
    let budget = budget();
    let single = [caller(&budget, CallerGroup::Clients, 1, 3 * MIB)];
    let many: Vec<_> = (0..40).map(|_| caller(&budget, CallerGroup::Clients, 2, MIB)).collect();
    assert!(count_evicted(&single) == 0 && (27..30).contains(&count_evicted(&many)), "{}", count_evicted(&many));
    // The largest address also loses its usage above half of the capacity if another address needs the memory.
    assert!(single[0].1.try_set(5 * MIB));
    assert!((30..=32).contains(&count_evicted(&many)), "{}", count_evicted(&many));
}

#[test]
fn a_write_is_evicted_last_and_never_to_admit_a_request() {
    let budget = budget();
    let inserting = [caller(&budget, CallerGroup::Clients, 1, 10 * MIB)];
    let _change = WriteGuard::admit(&inserting[0].0, 10 * MIB).unwrap();
    let other = [caller(&budget, CallerGroup::Clients, 2, 0)];
    assert!(!other[0].1.try_set(5 * MIB));
    other[0].1.set(7 * MIB);
    assert_eq!((count_evicted(&inserting), count_evicted(&other)), (0, 1));
    inserting[0].1.set(17 * MIB);
    assert_eq!(count_evicted(&inserting), 1);
}

#[test]
fn changes_that_wait_for_a_slow_proxy_close_no_connection() {
    let budget = budget();
    let clients: Vec<_> = (0..20).map(|host| caller(&budget, CallerGroup::Clients, host, 100 << 10)).collect();
    let admit = |client: &Caller| WriteGuard::admit(&client.0, 2 * MIB);
    let mut changes: Vec<_> = clients.iter().map_while(admit).collect();
    for (_, charge, _) in clients[..changes.len()].iter() {
        charge.set(2 * MIB);
    }
    assert_eq!((changes.len(), count_evicted(&clients)), (6, 0));
    changes.pop();
    assert!(admit(&clients[19]).is_some());
}

#[test]
fn an_anonymous_write_does_not_block_new_connections() {
    let budget = budget();
    let anon = [caller(&budget, CallerGroup::AnonClient, 1, 3 * MIB - 1)];
    let _change = WriteGuard::admit(&anon[0].0, MIB).unwrap();
    let newcomer = [caller(&budget, CallerGroup::AnonClient, 2, 50 << 10)];
    assert_eq!((count_evicted(&anon), count_evicted(&newcomer)), (1, 0));
}

#[test]
fn idle_connections_give_up_their_buffers_first() {
    let budget = budget();
    let mut idle: Vec<_> = (0..50).map(|_| caller(&budget, CallerGroup::Clients, 1, 300 << 10)).collect();
    for (_, _, call) in idle.iter_mut() {
        *call = None;
    }
    let active = [caller(&budget, CallerGroup::Clients, 1, 0)];
    assert!(active[0].1.try_set(4 * MIB));
    active[0].1.set(12 * MIB);
    assert!(count_evicted(&active) == 0 && count_evicted(&idle) < 50);
}

/// A client that has made one call, and stays connected.
fn idle_client(budget: &Arc<MemoryBudget>) -> Caller {
    let (account, charge, _) = caller(budget, CallerGroup::Clients, 1, 50 << 10);
    (account, charge, None)
}

#[tokio::test(start_paused = true)]
async fn the_longest_idle_connections_leave_room_for_requests() {
    let budget = budget();
    let working = [caller(&budget, CallerGroup::Clients, 1, 70 << 10)];
    let mut idle = Vec::new();
    for _ in 0..1000 {
        idle.push(idle_client(&budget));
        tokio::time::advance(Duration::from_millis(20)).await;
        assert!(budget.free(CallerGroup::Clients) >= 3 * MIB.cast_signed());
    }
    assert_eq!((count_evicted(&idle[..700]), count_evicted(&idle[850..])), (700, 0));
    assert!(working[0].1.try_set(8 * MIB));
    assert_eq!((count_evicted(&working), budget.since_interruption()), (0, None));
}

#[test]
fn a_burst_of_idle_connections_interrupts_no_call() {
    let budget = budget();
    let working = [caller(&budget, CallerGroup::Clients, 1, 70 << 10)];
    let idle: Vec<_> = (0..1000).map(|_| idle_client(&budget)).collect();
    assert!(count_evicted(&working) == 0 && count_evicted(&idle) > 0 && budget.since_interruption().is_none());
    working[0].1.set(17 * MIB);
    assert!(count_evicted(&working) == 1 && budget.since_interruption().is_some());
}

#[test]
fn milvus_reclaims_shared_memory_but_not_the_client_reserve() {
    let budget = budget();
    let clients: Vec<_> = (0..16).map(|host| caller(&budget, CallerGroup::Clients, host, MIB)).collect();
    let (milvus, charge, _call) = caller(&budget, CallerGroup::Milvus, 99, 0);
    assert!(charge.try_set(5 * MIB) && count_evicted(&clients) == 0);
    assert!(!charge.try_set(15 * MIB) && count_evicted(&clients) == 0, "no use in closing them");
    assert!(charge.try_set(8 * MIB) && count_evicted(&clients) == 4);
    charge.set(20 * MIB);
    assert_eq!((count_evicted(&clients), milvus.group()), (12, CallerGroup::Milvus));
}

#[test]
fn the_oldest_anonymous_connections_are_evicted_per_listener() {
    let budget = MemoryBudget::new(32 * MIB, 64);
    let known = caller(&budget, CallerGroup::AnonClient, 1, 9);
    let peer = caller(&budget, CallerGroup::AnonPeer, 1, 9);
    known.0.move_to(CallerGroup::Clients);
    let anons: Vec<_> = (0..10).map(|_| caller(&budget, CallerGroup::AnonClient, 1, 9)).collect();
    assert_eq!((count_evicted(&anons[..6]), count_evicted(&anons[6..]), count_evicted(&[known, peer])), (6, 0, 0));
}

proptest! {
    #[test]
    fn the_limit_holds_and_everything_is_given_back(
        steps in prop::collection::vec((0..12_usize, 0..4_u8, 0..6 * MIB, 0..6_usize), 0..200),
    ) {
        let budget = budget();
        let mut callers: Vec<_> = (0..12).map(|host| caller(&budget, CallerGroup::AnonClient, host % 3, 0)).collect();
        for (place, step, bytes, group) in steps {
            match step {
                0 => callers[place] = caller(&budget, CallerGroup::ALL[group], place as u8 % 3, bytes),
                1 => callers[place].0.move_to(CallerGroup::ALL[group]),
                2 => callers[place].1.set(bytes),
                _ => _ = callers[place].1.try_set(bytes),
            }
            let open = callers.iter().filter(|(account, ..)| account.group() != CallerGroup::Evicted);
            prop_assert!(open.map(|(_, charge, _)| charge.bytes()).sum::<usize>() <= 32 * MIB);
            prop_assert!(CallerGroup::ALL.iter().all(|group| budget.free(*group) >= 0));
        }
        drop(callers);
        let is_empty = |pool: &Pool| pool.used.load(Relaxed) == 0 && pool.connections.load(Relaxed) == 0;
        prop_assert!(budget.pools.iter().all(is_empty));
        prop_assert!(budget.accounts.lock().is_empty());
    }
}
