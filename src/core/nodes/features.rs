//! The features of Milvus 3.0, as operators see them.

use std::collections::BTreeMap;
use std::io;

use crate::pb::session::{self, ListFeaturesResponse};
use crate::state::View;
use crate::state::worker::{self, Feature};

pub(super) fn list(view: &View<'_>) -> io::Result<ListFeaturesResponse> {
    let mut uses: BTreeMap<_, _> = worker::first_uses(view.as_ref())?.into_iter().collect();
    let way_back = uses.is_empty();
    let mut features = Vec::new();
    for feature in Feature::OFFERED {
        let obstacle = worker::obstacle(view.as_ref(), feature)?;
        let first = uses.remove(feature.name()).unwrap_or_default();
        features.push(session::Feature {
            name: feature.name().to_owned(),
            open: obstacle.is_none(),
            waits_for: obstacle.unwrap_or_default(),
            ends_way_back: feature.ends_way_back(),
            first_used_ms: first.time_ms,
            first_used_by: first.user,
        });
    }
    features.extend(uses.into_iter().map(|(name, first)| session::Feature {
        name,
        open: false,
        waits_for: "Roost does not support it".to_owned(),
        ends_way_back: true,
        first_used_ms: first.time_ms,
        first_used_by: first.user,
    }));
    Ok(ListFeaturesResponse { way_back, features })
}
