//! Computes the similarity of channels from the collections they share. Similar channels belong on different nodes, so
//! that a collection's requests spread over several nodes and a node failure affects less of it.

/// Maximum number of channel pairs to compare (16 MiB), counted once per shared collection. Beyond it, the collections
/// with the highest ids are ignored. Milvus' limit of 65,536 collections, with 16 shards each on 16 pchannels, gives 16
/// million pairs, but then all channels are equally similar anyway.
const AFFINITY_PAIRS_MAX: usize = 4_194_304;

/// For each channel, returns the channels that share a collection with it, by index, and their similarity. Similarity
/// is shared collections / distinct collections, above 0.0 and at most 1.0. `channels` holds the sorted collections of
/// each channel.
pub fn neighbours(channels: &[&[i64]]) -> Vec<Vec<(u32, f64)>> {
    let mut memberships: Vec<(i64, u32)> = Vec::new();
    let mut distinct = Vec::with_capacity(channels.len());
    for (index, collections) in channels.iter().enumerate() {
        let before = memberships.len();
        for collection in collections.chunk_by(|a, b| a == b).filter_map(|run| run.first()) {
            memberships.push((*collection, index as u32));
        }
        distinct.push(memberships.len() - before);
    }
    memberships.sort_unstable();
    let mut shared: Vec<Vec<u32>> = vec![Vec::new(); channels.len()];
    let mut pairs = 0usize;
    for group in memberships.chunk_by(|a, b| a.0 == b.0) {
        pairs = pairs.saturating_add(group.len() * (group.len() - 1));
        if pairs > AFFINITY_PAIRS_MAX {
            break;
        }
        for (_, channel) in group {
            shared[*channel as usize].extend(group.iter().map(|(_, other)| *other).filter(|other| other != channel));
        }
    }
    let similarities = |(index, mut others): (usize, Vec<u32>)| {
        others.sort_unstable();
        let jaccard = |run: &[u32]| {
            let union_size = distinct[index] + distinct[run[0] as usize] - run.len();
            (run[0], run.len() as f64 / union_size as f64)
        };
        others.chunk_by(|a, b| a == b).map(jaccard).collect()
    };
    shared.into_iter().enumerate().map(similarities).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similarity_follows_shared_collections() {
        let channels: [&[i64]; 4] = [&[1, 1, 2], &[2, 3, 4], &[], &[1, 2]];
        let similar = neighbours(&channels);
        assert_eq!(similar[0], [(1, 0.25), (3, 1.0)], "one of {{1, 2, 3, 4}} is shared, and both of {{1, 2}}");
        assert_eq!(similar[1], [(0, 0.25), (3, 0.25)]);
        assert!(similar[2].is_empty(), "a channel without vchannels resembles no other");
        assert_eq!(similar[3], [(0, 1.0), (1, 0.25)]);
    }

    #[test]
    fn the_pair_limit_skips_the_highest_collection_ids() {
        let everywhere: Vec<i64> = vec![7, 8];
        let channels = vec![everywhere.as_slice(); 1_500];
        let similar = neighbours(&channels);
        assert!(similar.iter().all(|others| others.len() == 1_499));
        assert!(similar[0].iter().all(|(_, score)| (*score - 1.0 / 3.0).abs() < 1e-9), "collection 8 is not counted");
    }
}
