//! Guests. Each gets a right, uses it, and loses it in one of the ways that there are. It goes on trying, through Roost
//! and at each proxy, also after a restore. The right is to query a collection that does not exist: whoever learns that
//! was let in.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_sim::rows::QueryRequest;
use roost_sim::rows::milvus_service_client::MilvusServiceClient as RowsClient;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::milvus::*;

use super::session::{Outcome, Session, call, unless};
use super::{LONG_TIMEOUT, SHORT_TIMEOUT, User, goal, write};
use crate::history::{Answer, Id, Object, Request, Work};
use crate::site::ctl::COMMAND_TIMEOUT;
use crate::site::login::{Login, PASSWORD};

const OTHER_PASSWORD: &str = "another-password";
/// The share of guests who are operators, whose right is to list the users.
const OPERATOR_SHARE: f64 = 0.15;
const GUESTS_AT_ONCE: usize = 2;
/// This many guests try again in a new cluster.
const RECENT_GUESTS: usize = 16;

#[derive(Clone, Copy)]
struct Guest {
    right: Id,
    is_operator: bool,
}

pub async fn run(user: &User) {
    let root = user.session(Login::root(), LONG_TIMEOUT);
    let guests = RefCell::new(Vec::<Guest>::new());
    let come_and_go = async || {
        let earlier = guests.borrow().clone();
        if !earlier.is_empty() {
            let attempt = async || query(&root).await;
            user.history.insist(goal("the new cluster answers", Work::Catalog, LONG_TIMEOUT), attempt).await;
        }
        for guest in earlier.iter().rev().take(RECENT_GUESTS) {
            guest.try_everywhere(user, &guest.session(user)).await;
        }
        let mut admitted = VecDeque::new();
        loop {
            while admitted.len() < GUESTS_AT_ONCE {
                let guest = Guest { right: user.history.next_id(), is_operator: rand::random_bool(OPERATOR_SHARE) };
                guests.borrow_mut().push(guest);
                guest.arrive(user, &root).await;
                admitted.push_back(guest);
            }
            let has_time = user.pause().await;
            let Some(guest) = admitted.pop_front().filter(|_| has_time) else { return };
            guest.leave(user, &root).await;
        }
    };
    user.in_each_cluster(come_and_go).await;
}

impl Guest {
    fn name(self) -> String {
        format!("guest{}", self.right)
    }

    fn session(self, user: &User) -> Session {
        user.session_with(&user.site.proxies, Login::user(&self.name(), PASSWORD), SHORT_TIMEOUT)
    }

    fn timeout(self) -> Duration {
        if self.is_operator { COMMAND_TIMEOUT } else { LONG_TIMEOUT }
    }

    async fn arrive(self, user: &User, root: &Session) {
        let changes = [write(Object::Right(self.right), Some(1))];
        let admit = async || self.admit(user, root).await.map(|()| true);
        user.achieve(goal("a guest is admitted", Work::Rights, self.timeout()), &changes, admit).await;
        let session = self.session(user);
        let enter = async || self.try_right(user, &session).await;
        user.history.insist(goal("a guest uses its right", Work::Catalog, self.timeout()), enter).await;
        self.try_everywhere(user, &session).await;
    }

    async fn leave(self, user: &User, root: &Session) {
        let changes = [write(Object::Right(self.right), None)];
        let way = rand::random_range(0..5);
        let remove = async || self.remove(user, root, way).await.map(|()| true);
        user.achieve(goal("a right is removed", Work::Rights, self.timeout()), &changes, remove).await;
        self.try_everywhere(user, &self.session(user)).await;
    }

    async fn try_everywhere(self, user: &User, session: &Session) {
        let places = if self.is_operator { 1 } else { user.site.addresses.len() + user.site.proxies.len() };
        for place in 0..places {
            session.move_to(place);
            let _ = self.try_right(user, session).await;
        }
    }

    async fn try_right(self, user: &User, session: &Session) -> Outcome<()> {
        let request = Request::UseRight { right: self.right, is_direct: !self.is_operator && session.is_direct() };
        let attempt = async {
            if self.is_operator {
                let mut roostctl = user.site.roostctl();
                roostctl.env = vec![("ROOST_OPERATOR", self.name()), ("ROOST_OPERATOR_PASSWORD", PASSWORD.into())];
                return Ok(roostctl.run("user list").await.map(drop)?);
            }
            query(session).await
        };
        user.record(request, attempt, |()| Answer::Done).await
    }

    async fn admit(self, user: &User, root: &Session) -> Outcome<()> {
        if !self.is_operator {
            return add_account(root, &self.name(), "default", &["Query"]).await;
        }
        let file = user.site.home.join("password");
        let line = format!("operator add {} --role admin --password-file {}", self.name(), file.display());
        unless(&["exist"], user.site.roostctl().run(&line).await.map_err(Into::into))
    }

    async fn remove(self, user: &User, root: &Session, way: u32) -> Outcome<()> {
        let username = self.name();
        match way {
            _ if self.is_operator => {
                let removal = user.site.roostctl().run(&format!("operator remove {username}")).await;
                unless(&["there is no operator"], removal.map_err(Into::into))?;
            }
            0 => operate_privilege(root, &username, "default", "Query", OperatePrivilegeType::Revoke).await?,
            1 => operate_role(root, &username, OperateUserRoleType::RemoveUserFromRole).await?,
            2 => drop(call!(root, MilvusServiceClient::delete_credential, DeleteCredentialRequest { username })?),
            3 => {
                let file = user.site.home.join("other-password");
                // Without the file, the command fails.
                _ = std::fs::write(&file, OTHER_PASSWORD);
                let change = format!("user password {username} --overlap 24h --password-file {}", file.display());
                unless(&["two passwords already"], user.site.roostctl().run(&change).await.map_err(Into::into))?;
                // The proxies cache the stand-in.
                self.try_everywhere(user, &self.session(user)).await;
                user.site.roostctl().run(&format!("user end-overlap {username}")).await?;
            }
            _ => {
                let new_password = BASE64_STANDARD.encode(OTHER_PASSWORD);
                call!(
                    root,
                    MilvusServiceClient::update_credential,
                    UpdateCredentialRequest { username, new_password }
                )?;
            }
        }
        Ok(())
    }
}

async fn query(session: &Session) -> Outcome<()> {
    match call!(session, RowsClient::query, QueryRequest { collection_name: "absent".into(), expr: "id > 0".into() }) {
        Err(failure) if !failure.is_missing_collection() => Err(failure),
        _ => Ok(()),
    }
}

/// Creates a user with a role of the same name, which has these privileges in a database. It may be repeated.
pub async fn add_account(root: &Session, name: &str, database: &str, privileges: &[&str]) -> Outcome<()> {
    let password = BASE64_STANDARD.encode(PASSWORD);
    let user = call!(
        root,
        MilvusServiceClient::create_credential,
        CreateCredentialRequest { username: name.into(), password }
    );
    unless(&["already exist"], user)?;
    let entity = Some(RoleEntity { name: name.into(), ..Default::default() });
    unless(&["already exist"], call!(root, MilvusServiceClient::create_role, CreateRoleRequest { entity }))?;
    for privilege in privileges {
        operate_privilege(root, name, database, privilege, OperatePrivilegeType::Grant).await?;
    }
    operate_role(root, name, OperateUserRoleType::AddUserToRole).await
}

async fn operate_role(root: &Session, name: &str, operation: OperateUserRoleType) -> Outcome<()> {
    let request =
        OperateUserRoleRequest { base: None, username: name.into(), role_name: name.into(), r#type: operation.into() };
    call!(root, MilvusServiceClient::operate_user_role, request).map(drop)
}

async fn operate_privilege(
    root: &Session,
    role: &str,
    database: &str,
    privilege: &str,
    operation: OperatePrivilegeType,
) -> Outcome<()> {
    let request = OperatePrivilegeV2Request {
        base: None,
        role: Some(RoleEntity { name: role.into(), ..Default::default() }),
        grantor: Some(GrantorEntity { user: None, privilege: Some(PrivilegeEntity { name: privilege.into() }) }),
        r#type: operation.into(),
        db_name: database.into(),
        collection_name: "*".into(),
    };
    call!(root, MilvusServiceClient::operate_privilege_v2, request).map(drop)
}
