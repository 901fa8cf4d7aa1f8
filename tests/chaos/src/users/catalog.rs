//! Users who create, alter, describe, list and drop the same collection. It has no rows.

use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::milvus::{
    AlterCollectionRequest, DescribeCollectionRequest, DropCollectionRequest, ShowCollectionsRequest,
};

use super::session::{Outcome, Session, call};
use super::{LONG_TIMEOUT, User, goal};
use crate::history::{Access, Answer, Id, Object, Request, Work};
use crate::site::login::Login;
use crate::support::client::new_collection;

const PROPERTY: &str = "colour";
/// Milvus' text if the collection exists with another property.
const DIFFERS: &str = "create duplicate collection with different parameters";

pub async fn run(user: &User) {
    let session = user.session(Login::root(), LONG_TIMEOUT);
    let mut previous = None;
    while user.pause().await {
        let mut access = match rand::random_range(0..10) {
            0..2 => Access::Create,
            2 => Access::Write(None),
            3 | 4 => Access::Alter(user.history.next_id()),
            _ => Access::Read,
        };
        let attempt = async || {
            let mut id = user.crowd.collection.next(&user.history);
            // Otherwise the collections would pile up.
            if let Some(old) = previous.replace(id).filter(|old| *old != id) {
                id = old;
                access = Access::Write(None);
            }
            user.record(
                Request::Access(Object::SharedCollection(id), access),
                send(&session, id, access),
                Answer::clone,
            )
            .await
        };
        user.history.insist(goal("a shared collection is used", Work::Catalog, LONG_TIMEOUT), attempt).await;
    }
}

async fn send(session: &Session, id: Id, access: Access) -> Outcome<Answer> {
    let collection_name = format!("shared{id}");
    let outcome = match access {
        Access::Create => {
            let request = new_collection(&collection_name).into_inner();
            call!(session, MilvusServiceClient::create_collection, request).map(|_| Answer::Done)
        }
        Access::Write(_) => {
            call!(session, MilvusServiceClient::drop_collection, DropCollectionRequest { collection_name })
                .map(|_| Answer::Done)
        }
        Access::Alter(value) => {
            let properties = vec![KeyValuePair { key: PROPERTY.into(), value: value.to_string() }];
            call!(
                session,
                MilvusServiceClient::alter_collection,
                AlterCollectionRequest { collection_name, properties }
            )
            .map(|_| Answer::Existed)
        }
        _ if rand::random() => {
            let list = call!(session, MilvusServiceClient::show_collections, ShowCollectionsRequest {})?;
            Ok(if list.collection_names.contains(&collection_name) { Answer::Existed } else { Answer::Found(None) })
        }
        _ => call!(session, MilvusServiceClient::describe_collection, DescribeCollectionRequest { collection_name })
            .map(|reply| {
                let property = reply.properties.iter().find(|property| property.key == PROPERTY);
                Answer::Found(property.map_or(Some(0), |property| property.value.parse().ok()))
            }),
    };
    match outcome {
        Err(failure) if failure.is_missing_collection() && access != Access::Create => Ok(Answer::Found(None)),
        Err(failure) if failure.says(DIFFERS) => Ok(Answer::Existed),
        other => other,
    }
}
