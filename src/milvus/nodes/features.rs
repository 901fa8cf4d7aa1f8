//! Lists the Milvus 3.0 features for operators: whether each is available (`open`), and whether its use prevents a
//! rollback to Milvus 2.6 (`ends_way_back`).

use std::collections::BTreeMap;
use std::io;

use roost_state_machine::pb::session::{self, ListFeaturesResponse};
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker::{self, Feature};

pub(super) fn list(view: &View<'_>) -> io::Result<ListFeaturesResponse> {
    let mut uses: BTreeMap<_, _> = worker::first_uses(view.as_ref())?.into_iter().collect();
    let can_roll_back = uses.is_empty();
    let mut features = Vec::new();
    for feature in Feature::USER_FACING {
        let blocker = worker::blocker(view.as_ref(), feature)?;
        let first_use = uses.remove(feature.name()).unwrap_or_default();
        features.push(session::Feature {
            name: feature.name().to_owned(),
            open: blocker.is_none(),
            waits_for: blocker.unwrap_or_default(),
            ends_way_back: feature.blocks_rollback(),
            first_used_ms: first_use.time_ms,
            first_used_by: first_use.user,
        });
    }
    features.extend(uses.into_iter().map(|(name, first_use)| session::Feature {
        name,
        open: false,
        waits_for: "Roost does not support it".to_owned(),
        ends_way_back: true,
        first_used_ms: first_use.time_ms,
        first_used_by: first_use.user,
    }));
    Ok(ListFeaturesResponse { way_back: can_roll_back, features })
}
