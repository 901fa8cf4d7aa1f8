//! Tests cluster-wide and per-collection pauses.

use super::*;

#[test]
fn pauses_protect_their_collections_until_the_latest_end() {
    let (mut world, _) = world();
    let run = world.begin_run_at(START_MS + HOUR_MS).unwrap();
    let now_ms = START_MS + HOUR_MS;
    assert_eq!(world.apply_gc(step(run, &[1, 2])), GarbageReply::Proceed);
    assert!(world.garbage().status().unwrap().step_until_ms > now_ms);
    world.apply_gc(step(run, &[]));
    assert_eq!(world.garbage().status().unwrap().step_until_ms, 0);

    world.apply_gc(pause(2, "a", 1000));
    world.apply_gc(pause(2, "b", 5000));
    world.apply_gc(pause(2, "b", 2000));
    assert_eq!(world.apply_gc(step(run, &[1])), GarbageReply::Proceed);
    for collections in [&[1, 2][..], &[0]] {
        assert_eq!(world.apply_gc(step(run, collections)), GarbageReply::Paused);
    }
    world.apply_gc(resume(2, "a"));
    world.apply_gc(resume(2, "unknown"));
    assert_eq!(
        world.garbage().pauses().unwrap(),
        [ActivePause { collection_id: 2, ticket: "b".to_owned(), until_ms: now_ms + 5000 }]
    );
    assert_eq!(world.apply_gc_at(now_ms + 4999, step(run, &[2])), GarbageReply::Paused);
    assert_eq!(world.apply_gc_at(now_ms + 5000, step(run, &[2])), GarbageReply::Proceed);

    world.apply_gc(pause(0, "all", HOUR_MS));
    assert_eq!(world.apply_gc(step(run, &[1])), GarbageReply::Paused);
    world.apply_gc(end(run));
    assert_eq!(world.begin_run_at(now_ms + HOUR_MS), None, "no run begins during a pause");
    assert!(world.begin_run_at(now_ms + HOUR_MS + 5000).is_some());
    for ticket in 0..64 {
        world.apply_gc(pause(1, &ticket.to_string(), HOUR_MS));
    }
    world.run_rejected(Command::Garbage(pause(1, "one more", HOUR_MS)));
    world.run_rejected(Command::Garbage(pause(1, &"x".repeat(256), HOUR_MS)));
    world.apply_gc(pause(1, "7", 2 * HOUR_MS));
}
