//! Who gets room, and whose connections are closed for it.

use std::net::IpAddr;

use proptest::prelude::*;

use super::*;

const MIB: usize = 1 << 20;

/// Clients have 4 MiB of their own, Milvus 8, and 12 are common.
fn budget() -> Arc<Budget> {
    Budget::new(32 * MIB, u64::MAX)
}

type Caller = (Arc<Account>, Charge, Option<Activity>);

/// It has an open call.
fn caller(budget: &Arc<Budget>, group: Group, host: u8, bytes: usize) -> Caller {
    let account = budget.open(group, Some(IpAddr::from([10, 0, 0, host])));
    let charge = Charge::new(&account, bytes);
    let call = Activity::call(&account);
    (account, charge, Some(call))
}

fn evicted(callers: &[Caller]) -> usize {
    callers.iter().filter(|(account, ..)| account.group() == Group::Evicted).count()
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
    let [(_, first, _a), (_, second, _b), (_, third, _c)] = [(); 3].map(|()| caller(&budget, Group::Clients, 1, 0));
    assert!(!first.try_set(11 * MIB) && first.try_set(10 * MIB));
    assert!(!second.try_set(5 * MIB) && second.try_set(4 * MIB));
    second.set(6 * MIB - 1000);
    assert!(!third.try_set(MIB) && third.try_set(1000));
}

#[test]
fn the_heaviest_address_loses_its_connections() {
    let budget = budget();
    let single = [caller(&budget, Group::Clients, 1, 3 * MIB)];
    let many: Vec<_> = (0..40).map(|_| caller(&budget, Group::Clients, 2, MIB)).collect();
    assert!(evicted(&single) == 0 && (27..30).contains(&evicted(&many)), "{}", evicted(&many));
    // It also gives up what it has beyond one half, if another address needs that.
    assert!(single[0].1.try_set(5 * MIB));
    assert!((30..=32).contains(&evicted(&many)), "{}", evicted(&many));
}

#[test]
fn a_change_is_cut_off_last_and_never_for_a_request() {
    let budget = budget();
    let inserting = [caller(&budget, Group::Clients, 1, 10 * MIB)];
    let _change = OpenChange::admit(&inserting[0].0, 10 * MIB).unwrap();
    let other = [caller(&budget, Group::Clients, 2, 0)];
    assert!(!other[0].1.try_set(5 * MIB));
    other[0].1.set(7 * MIB);
    assert_eq!((evicted(&inserting), evicted(&other)), (0, 1));
    inserting[0].1.set(17 * MIB);
    assert_eq!(evicted(&inserting), 1);
}

#[test]
fn changes_that_wait_for_a_slow_proxy_close_no_connection() {
    let budget = budget();
    let clients: Vec<_> = (0..20).map(|host| caller(&budget, Group::Clients, host, 100 << 10)).collect();
    let admit = |client: &Caller| OpenChange::admit(&client.0, 2 * MIB);
    let mut changes: Vec<_> = clients.iter().map_while(admit).collect();
    clients[..changes.len()].iter().for_each(|(_, charge, _)| charge.set(2 * MIB));
    assert_eq!((changes.len(), evicted(&clients)), (6, 0));
    changes.pop();
    assert!(admit(&clients[19]).is_some());
}

#[test]
fn the_change_of_a_stranger_keeps_no_newcomer_out() {
    let budget = budget();
    let stranger = [caller(&budget, Group::ClientStrangers, 1, 3 * MIB - 1)];
    let _change = OpenChange::admit(&stranger[0].0, MIB).unwrap();
    let newcomer = [caller(&budget, Group::ClientStrangers, 2, 50 << 10)];
    assert_eq!((evicted(&stranger), evicted(&newcomer)), (1, 0));
}

#[test]
fn idle_connections_give_up_their_buffers_first() {
    let budget = budget();
    let mut idle: Vec<_> = (0..50).map(|_| caller(&budget, Group::Clients, 1, 300 << 10)).collect();
    idle.iter_mut().for_each(|(_, _, call)| *call = None);
    let active = [caller(&budget, Group::Clients, 1, 0)];
    assert!(active[0].1.try_set(4 * MIB));
    active[0].1.set(12 * MIB);
    assert!(evicted(&active) == 0 && evicted(&idle) < 50);
}

#[test]
fn milvus_takes_the_common_part_back_but_not_that_of_the_clients() {
    let budget = budget();
    let clients: Vec<_> = (0..16).map(|host| caller(&budget, Group::Clients, host, MIB)).collect();
    let (milvus, charge, _call) = caller(&budget, Group::Milvus, 99, 0);
    assert!(charge.try_set(5 * MIB) && evicted(&clients) == 0);
    assert!(!charge.try_set(15 * MIB) && evicted(&clients) == 0, "no use in closing them");
    assert!(charge.try_set(8 * MIB) && evicted(&clients) == 4);
    charge.set(20 * MIB);
    assert_eq!((evicted(&clients), milvus.group()), (12, Group::Milvus));
}

#[test]
fn the_oldest_strangers_give_way_at_their_own_listener() {
    let budget = Budget::new(32 * MIB, 64);
    let (known, peer) = (caller(&budget, Group::ClientStrangers, 1, 9), caller(&budget, Group::PeerStrangers, 1, 9));
    known.0.move_to(Group::Clients);
    let strangers: Vec<_> = (0..10).map(|_| caller(&budget, Group::ClientStrangers, 1, 9)).collect();
    assert_eq!((evicted(&strangers[..6]), evicted(&strangers[6..]), evicted(&[known, peer])), (6, 0, 0));
}

proptest! {
    #[test]
    fn the_limit_holds_and_everything_is_given_back(
        steps in prop::collection::vec((0..12_usize, 0..4_u8, 0..6 * MIB, 0..6_usize), 0..200),
    ) {
        let budget = budget();
        let mut callers: Vec<_> = (0..12).map(|host| caller(&budget, Group::ClientStrangers, host % 3, 0)).collect();
        for (place, step, bytes, group) in steps {
            match step {
                0 => callers[place] = caller(&budget, Group::ALL[group], place as u8 % 3, bytes),
                1 => callers[place].0.move_to(Group::ALL[group]),
                2 => callers[place].1.set(bytes),
                _ => _ = callers[place].1.try_set(bytes),
            }
            let open = callers.iter().filter(|(account, ..)| account.group() != Group::Evicted);
            prop_assert!(open.map(|(_, charge, _)| charge.bytes()).sum::<usize>() <= 32 * MIB);
            prop_assert!(Group::ALL.iter().all(|group| budget.free(*group) >= 0));
        }
        drop(callers);
        let is_empty = |pool: &Pool| pool.held.load(Relaxed) == 0 && pool.connections.load(Relaxed) == 0;
        prop_assert!(budget.pools.iter().all(is_empty));
        prop_assert!(budget.accounts.lock().is_empty());
    }
}
