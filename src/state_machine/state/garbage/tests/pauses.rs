//! Pauses of all collections and of single ones.

use super::*;

#[test]
fn pauses_protect_their_collections_until_the_latest_end() {
    let (mut world, _) = world();
    let run = world.begun_at(START_MS + HOUR_MS).unwrap();
    let now_ms = START_MS + HOUR_MS;
    assert_eq!(world.collect(step(run, &[1, 2])), GarbageReply::Go);
    assert!(world.garbage().status().unwrap().step_until_ms > now_ms);
    world.collect(step(run, &[]));
    assert_eq!(world.garbage().status().unwrap().step_until_ms, 0);

    world.collect(pause(2, "a", 1000));
    world.collect(pause(2, "b", 5000));
    world.collect(pause(2, "b", 2000));
    assert_eq!(world.collect(step(run, &[1])), GarbageReply::Go);
    for collections in [&[1, 2][..], &[0]] {
        assert_eq!(world.collect(step(run, collections)), GarbageReply::Paused);
    }
    world.collect(resume(2, "a"));
    world.collect(resume(2, "unknown"));
    assert_eq!(world.garbage().pauses().unwrap(), [(2, "b".to_owned(), now_ms + 5000)]);
    assert_eq!(world.collect_at(now_ms + 4999, step(run, &[2])), GarbageReply::Paused);
    assert_eq!(world.collect_at(now_ms + 5000, step(run, &[2])), GarbageReply::Go);

    world.collect(pause(0, "all", HOUR_MS));
    assert_eq!(world.collect(step(run, &[1])), GarbageReply::Paused);
    world.collect(end(run));
    assert_eq!(world.begun_at(now_ms + HOUR_MS), None, "no run begins during a pause");
    assert!(world.begun_at(now_ms + HOUR_MS + 5000).is_some());
    (0..64).for_each(|ticket| _ = world.collect(pause(1, &ticket.to_string(), HOUR_MS)));
    world.rejected(Command::Garbage(pause(1, "one more", HOUR_MS)));
    world.rejected(Command::Garbage(pause(1, &"x".repeat(256), HOUR_MS)));
    world.collect(pause(1, "7", 2 * HOUR_MS));
}
