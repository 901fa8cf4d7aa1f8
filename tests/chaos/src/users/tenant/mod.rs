//! A tenant: an account with a database and a few collections. Each collection has a writer and a reader, which never
//! stop for what else is done to it. Loads, imports, sorts, backfills and copies are awaited on the side.
//!
//! [`rows`] has the writers and readers, [`loads`] and [`schema`] the changes of a collection, [`copies`] its
//! snapshots and undrops, and [`moments`] its restores to an earlier time.

mod copies;
mod loads;
mod moments;
mod replacement;
mod rows;
mod schema;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use rand::seq::IteratorRandom;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient as Milvus;
use roost_state_machine::pb::milvus::*;
use tokio::task::{AbortHandle, JoinError, JoinSet};

use super::guest::add_account;
use super::session::{Outcome, Session, call, unless};
use super::{LONG_TIMEOUT, User, goal, read, write};
use crate::history::{Answer, Goal, Id, Object, Request, Time, Work};
use crate::plan::Action;
use crate::site::login::{Login, PASSWORD};
use crate::support::client::new_collection;

const COLLECTIONS_MAX: usize = 3;
const PRIVILEGES: [&str; 2] = ["DatabaseAdmin", "CollectionAdmin"];

/// What the tenant remembers of a collection.
#[derive(Default)]
struct Collection {
    number: Id,
    /// A copy is left alone until all its rows are there.
    is_unfinished: Cell<bool>,
    /// Rows that it may delete.
    keys: RefCell<Vec<i64>>,
    /// All that it has ever added, and whether each was there at the last look.
    partitions: RefCell<BTreeMap<Id, bool>>,
    fields: RefCell<BTreeMap<Id, bool>>,
    /// What goes on beside the tenant's actions, by its name.
    tasks: RefCell<BTreeMap<&'static str, AbortHandle>>,
    is_in_use: Cell<bool>,
    was_dropped: Cell<bool>,
    /// When it was first and last known to be there.
    seen: Cell<Option<(Time, Time)>>,
}

impl Collection {
    fn name(&self) -> String {
        format!("c{}", self.number)
    }

    fn goal(&self, what: &'static str, work: Work) -> Goal {
        Goal { what, work, collection: Some(self.number), timeout: LONG_TIMEOUT }
    }

    fn stop(&self, name: &str) {
        if let Some(task) = self.tasks.borrow_mut().remove(name) {
            task.abort();
        }
    }

    fn put_aside(&self) {
        self.is_in_use.set(false);
        for task in self.tasks.take().values() {
            task.abort();
        }
    }
}

/// Returns one of those that were there at the last look.
fn any_present(known: &RefCell<BTreeMap<Id, bool>>) -> Option<Id> {
    known.borrow().iter().filter(|(_, is_present)| **is_present).map(|(id, _)| *id).choose(&mut rand::rng())
}

fn count_present(known: &RefCell<BTreeMap<Id, bool>>) -> usize {
    known.borrow().values().filter(|is_present| **is_present).count()
}

/// A task that has panicked would otherwise only stop checking.
fn resume_panic(result: Result<(), JoinError>) {
    if let Err(Ok(panic)) = result.map_err(JoinError::try_into_panic) {
        std::panic::resume_unwind(panic);
    }
}

struct Tenant {
    user: User,
    number: Id,
    /// Also the name of its account, its role and its alias.
    database: String,
    root: Session,
    catalog: Session,
    /// This one also calls the proxies directly.
    data: Session,
    collections: RefCell<Vec<Rc<Collection>>>,
    /// The collection of the alias, if it is known to exist.
    alias: Cell<Option<Id>>,
    tasks: RefCell<JoinSet<()>>,
}

/// Ends all that the tenant does in one cluster.
struct Shift<'t>(&'t Tenant);

impl Drop for Shift<'_> {
    fn drop(&mut self) {
        self.0.alias.take();
        for collection in self.0.collections.borrow().iter() {
            collection.put_aside();
        }
    }
}

pub async fn run(user: User) {
    let number = user.history.next_id();
    let database = format!("tenant{number}");
    let login = Login::user(&database, PASSWORD).in_database(&database);
    let tenant = Rc::new(Tenant {
        root: user.session(Login::root(), LONG_TIMEOUT),
        catalog: user.session(login.clone(), LONG_TIMEOUT),
        data: user.session_with(&user.site.proxies, login, LONG_TIMEOUT),
        user,
        number,
        database,
        collections: RefCell::default(),
        alias: Cell::default(),
        tasks: RefCell::default(),
    });
    tenant.user.in_each_cluster(async || tenant.work().await).await;
}

impl Tenant {
    fn db(&self) -> String {
        self.database.clone()
    }

    async fn work(self: &Rc<Self>) {
        let _shift = Shift(self);
        let sign_up = async || self.sign_up().await;
        self.user.history.insist(goal("a tenant signs up", Work::Rights, LONG_TIMEOUT), sign_up).await;
        self.look().await;
        if self.in_use().is_empty() {
            self.create().await;
        }
        while let Some(action) = self.user.next_action().await {
            self.look().await;
            match self.in_use().into_iter().choose(&mut rand::rng()) {
                Some(collection) => {
                    self.act(action, &collection).await;
                    self.aside(&collection, "glance", async |tenant, it| tenant.glance_at(it).await);
                }
                None if action == Action::Undrop => self.undrop().await,
                None => self.create().await,
            }
        }
        self.finish().await;
    }

    async fn act(self: &Rc<Self>, action: Action, collection: &Rc<Collection>) {
        let adds_one =
            [Action::Create, Action::Snapshot, Action::ExportSnapshot, Action::Undrop, Action::RestoreMoment]
                .contains(&action);
        match action {
            _ if adds_one && self.in_use().len() >= COLLECTIONS_MAX => self.drop_collection(collection).await,
            Action::Create => self.create().await,
            Action::Drop => self.drop_collection(collection).await,
            Action::Undrop => self.undrop().await,
            Action::Alias => self.move_alias(collection).await,
            Action::Reload | Action::Reindex => self.reload(collection, action == Action::Reindex).await,
            Action::ReplaceIndex => self.aside(collection, "replacement", Tenant::replace_index),
            Action::Idle => self.release_when_idle(collection).await,
            Action::AddPartition => self.add_partition(collection).await,
            Action::DropPartition => self.drop_partition(collection).await,
            Action::Truncate => self.truncate(collection).await,
            Action::AddField | Action::AddText | Action::AddFunction => self.add_field(collection, action).await,
            Action::DropField => self.drop_field(collection).await,
            Action::Compact => self.aside(collection, "compaction", Tenant::compact),
            Action::Snapshot => self.aside(collection, "copy", async |tenant, it| tenant.copy(it, false).await),
            Action::ExportSnapshot => self.aside(collection, "copy", async |tenant, it| tenant.copy(it, true).await),
            Action::RestoreMoment => self.restore_any_moment(),
            // Its writers take these by themselves too.
            _ => self.write(collection, action).await,
        }
    }

    /// Waits for all that it has begun, and then reads all its rows from the files alone.
    async fn finish(self: &Rc<Self>) {
        let mut tasks = self.tasks.take();
        while let Some(result) = tasks.join_next().await {
            resume_panic(result);
        }
        self.look().await;
        let check = async |collection: Rc<Collection>| {
            self.flush(&collection).await;
            self.await_indexes(&collection).await;
            self.reload(&collection, false).await;
            self.query(&collection).await;
        };
        futures::future::join_all(self.in_use().into_iter().map(check)).await;
    }

    async fn sign_up(&self) -> Outcome<()> {
        unless(
            &["already exist"],
            call!(self.root, Milvus::create_database, CreateDatabaseRequest { db_name: self.db() }),
        )?;
        add_account(&self.root, &self.database, &self.database, &PRIVILEGES).await
    }

    fn in_use(&self) -> Vec<Rc<Collection>> {
        self.collections.borrow().iter().filter(|collection| collection.is_in_use.get()).cloned().collect()
    }

    /// Runs `work` beside the tenant's actions, unless work of this name is still running.
    fn aside(
        self: &Rc<Self>,
        collection: &Rc<Collection>,
        name: &'static str,
        work: impl AsyncFnOnce(&Rc<Self>, &Rc<Collection>) + 'static,
    ) {
        let mut running = collection.tasks.borrow_mut();
        if running.get(name).is_none_or(AbortHandle::is_finished) {
            let tenant = self.clone();
            let collection = collection.clone();
            let mut tasks = self.tasks.borrow_mut();
            std::iter::from_fn(|| tasks.try_join_next()).for_each(resume_panic);
            running.insert(name, tasks.spawn_local(async move { work(&tenant, &collection).await }));
        }
    }

    /// Lists its collections, and works with those that are there.
    async fn look(self: &Rc<Self>) {
        let known = self.collections.borrow().clone();
        let objects = Vec::from_iter(known.iter().map(|it| (Object::Collection(it.number), it.name())));
        let list = async || {
            Ok(call!(self.catalog, Milvus::show_collections, ShowCollectionsRequest { db_name: self.db() })?
                .collection_names)
        };
        let attempt = async || self.find(&objects, list()).await;
        let found =
            self.user.history.insist(goal("collections are listed", Work::Metadata, LONG_TIMEOUT), attempt).await;
        for (collection, is_there) in known.iter().zip(found).filter(|(it, _)| !it.is_unfinished.get()) {
            if is_there {
                self.take_up(collection);
            } else {
                collection.put_aside();
            }
        }
    }

    /// Records a list as a read of each of these objects. Returns whether it has each name.
    async fn find(
        &self,
        objects: &[(Object, String)],
        list: impl Future<Output = Outcome<Vec<String>>>,
    ) -> Outcome<Vec<bool>> {
        let calls = Vec::from_iter(objects.iter().map(|(object, _)| self.user.history.call(read(*object))));
        let names = list.await?;
        let found = Vec::from_iter(objects.iter().map(|(_, name)| names.contains(name)));
        for (call, is_there) in calls.into_iter().zip(&found) {
            call.answer(if *is_there { Answer::Existed } else { Answer::Found(None) });
        }
        Ok(found)
    }

    fn take_up(self: &Rc<Self>, collection: &Rc<Collection>) {
        let now = self.user.history.now();
        collection.seen.update(|seen| Some((seen.map_or(now, |(first, _)| first), now)));
        if !collection.is_in_use.replace(true) {
            self.aside(collection, "load", Tenant::load);
            self.aside(collection, "writer", Tenant::keep_writing);
            self.aside(collection, "reader", Tenant::keep_reading);
        }
    }

    fn remember(&self) -> Rc<Collection> {
        let collection = Rc::new(Collection { number: self.user.history.next_id(), ..Collection::default() });
        self.collections.borrow_mut().push(collection.clone());
        collection
    }

    /// Repeats `attempt` until it has made these changes, or the collection is gone.
    async fn change(&self, goal: Goal, changes: &[Request], mut attempt: impl AsyncFnMut() -> Outcome<()>) -> bool {
        let attempt = async || match attempt().await {
            Err(failure) if failure.is_missing_collection() => {
                let collection_name = format!("c{}", goal.collection.unwrap_or_default());
                let request = HasCollectionRequest { db_name: self.db(), collection_name, ..Default::default() };
                if call!(self.root, Milvus::has_collection, request)?.value { Err(failure) } else { Ok(false) }
            }
            outcome => outcome.map(|()| true),
        };
        self.user.achieve(goal, changes, attempt).await
    }

    async fn create(self: &Rc<Self>) {
        let collection = self.remember();
        let shards_num = rand::random_range(1..=3);
        let request = CreateCollectionRequest {
            db_name: self.db(),
            shards_num,
            ..new_collection(&collection.name()).into_inner()
        };
        let attempt = async || call!(self.catalog, Milvus::create_collection, request.clone()).map(|_| true);
        let changes = [write(Object::Collection(collection.number), Some(0))];
        self.user.achieve(goal("a collection is created", Work::Catalog, LONG_TIMEOUT), &changes, attempt).await;
        self.take_up(&collection);
    }

    async fn drop_collection(&self, collection: &Collection) {
        let alias = Object::Alias(self.number);
        let objects = [alias, Object::Load(collection.number), Object::Collection(collection.number)];
        let attempt = async || {
            self.alias.take();
            call!(self.catalog, Milvus::drop_alias, DropAliasRequest { db_name: self.db(), alias: self.db() })?;
            call!(
                self.catalog,
                Milvus::drop_collection,
                DropCollectionRequest { db_name: self.db(), collection_name: collection.name() }
            )
            .map(|_| true)
        };
        collection.stop("load");
        collection.was_dropped.set(true);
        let changes = objects.map(|object| write(object, None));
        self.user.achieve(goal("a collection is dropped", Work::Catalog, LONG_TIMEOUT), &changes, attempt).await;
        collection.put_aside();
    }

    async fn move_alias(&self, collection: &Collection) {
        let attempt = async || {
            let create = CreateAliasRequest {
                base: None,
                db_name: self.db(),
                collection_name: collection.name(),
                alias: self.db(),
            };
            let alter = AlterAliasRequest {
                base: None,
                db_name: self.db(),
                collection_name: collection.name(),
                alias: self.db(),
            };
            match call!(self.catalog, Milvus::alter_alias, alter) {
                Err(failure) if failure.says("alias not found") => {
                    call!(self.catalog, Milvus::create_alias, create).map(drop)
                }
                outcome => outcome.map(drop),
            }
        };
        let changes = [write(Object::Alias(self.number), Some(collection.number))];
        // It first wakes an idle collection.
        if self.change(collection.goal("the alias is moved", Work::Serving), &changes, attempt).await {
            self.alias.set(Some(collection.number));
            let _ = self.try_query(Object::Alias(self.number), self.db()).await;
        }
    }
}
