//! Tests of the cache warm-up at startup.

use super::*;

#[tokio::test]
async fn warm_up_fills_the_cache_within_its_capacity() {
    let full = fixture(config::CacheConfig { warm_up_threads: 3, ..config::CacheConfig::default() }).await;
    let names: Vec<String> = (0..150).map(|number| format!("c{number}")).collect();
    for name in &names {
        full.create(name).await;
    }
    crate::cache::warm_up::run(&full.cache).await;
    assert_eq!((full.cache.metrics.warmed.get(), full.cache.metrics.sets.get()), (150, 150));
    for name in &names {
        full.check(name).await;
    }
    assert_eq!(full.cache.metrics.misses.get(), 0);
    full.cache.collections.run_pending_tasks();
    let bytes = full.cache.collections.weighted_size();

    let raft = full.tables.clone();
    let small = config::CacheConfig { warm_up_threads: 3, capacity_bytes: bytes / 3, ..config::CacheConfig::default() };
    let cache = MetadataCache::new(raft.clone(), &small);
    crate::cache::warm_up::run(&cache).await;
    cache.collections.run_pending_tasks();
    assert!((20..=50).contains(&cache.metrics.warmed.get()), "{}", cache.metrics.warmed.get());
    assert!(cache.collections.weighted_size() <= bytes / 3);

    let off = MetadataCache::new(raft, &config::CacheConfig { capacity_bytes: 0, ..config::CacheConfig::default() });
    let token = off.begin_read();
    assert!(!off.insert(&token, "c1", &Arc::new(full.uncached("c1").unwrap())));
    assert!(off.get_by_name("default", "c1").is_none());
}

/// The warm-up threads check for shutdown once per page.
#[tokio::test]
async fn stopping_does_not_wait_for_the_cache_to_fill() {
    let full = fixture(config::CacheConfig::default()).await;
    for number in 0..150 {
        full.create(&format!("c{number}")).await;
    }
    let cache = MetadataCache::new(full.tables.clone(), &config::CacheConfig::default());
    let cursor = crate::cache::warm_up::Cursor::new(&cache).unwrap();
    cursor.stop();
    crate::cache::warm_up::run_worker(&cache, &cursor).unwrap();
    assert_eq!(cache.metrics.warmed.get(), 0);
}
