//! Users and their passwords.

use super::{Accounts, names, of_coordinator, password};
use crate::cluster::call_error::CallError;
use crate::error::Rejection;
use crate::limits::{self, BCRYPT_COST};
use crate::pb::common::ErrorCode;
use crate::pb::internal::CredentialInfo;
use crate::pb::milvus::{
    CreateCredentialRequest, DeleteCredentialRequest, ListCredUsersRequest, ListCredUsersResponse, RoleEntity,
    SelectUserRequest, SelectUserResponse, UpdateCredentialRequest, UserEntity, UserResult,
};
use crate::pb::rootcoord::{GetCredentialRequest, GetCredentialResponse};
use crate::pb::{common, store};
use crate::rpc::handler::CallContext;
use crate::state::access::{AccessCommand, AccessView, CreateUser, DropUser, ROOT, UpdateUser};

impl Accounts {
    /// Must run on the leader. The password arrives as base64; only its bcrypt hash is stored.
    pub async fn create_credential(&self, asked: &CallContext<CreateCredentialRequest>) -> Result<(), CallError> {
        let CreateCredentialRequest { username, password, description, .. } = &asked.message;
        let username = username.trim();
        names::user(username, &self.metastore.config().limits)?;
        let description = description.clone().unwrap_or_default();
        names::user_description(&description)?;
        let plain = decoded(password, "decode password fail")?;
        names::password(&plain, &self.metastore.config().limits)?;
        let password_hash = self.hasher.hash(plain).await?;
        self.create_user(asked, username, password_hash, description).await
    }

    /// Must run on the leader. Creates a user with a hash that a proxy made.
    pub async fn create_hashed(&self, asked: &CallContext<CredentialInfo>) -> Result<(), CallError> {
        let CredentialInfo { username, encrypted_password, description, .. } = &asked.message;
        let username = username.trim();
        names::user(username, &self.metastore.config().limits)?;
        bcrypt_hash(encrypted_password)?;
        let description = description.clone().unwrap_or_default();
        self.create_user(asked, username, encrypted_password.clone(), description).await
    }

    async fn create_user<T>(
        &self,
        asked: &CallContext<T>,
        name: &str,
        password_hash: String,
        description: String,
    ) -> Result<(), CallError> {
        let max_users = self.metastore.config().limits.max_users;
        let command = CreateUser { name: name.to_owned(), password_hash, description, max_users };
        let context = (ErrorCode::CreateCredentialFailure, "failed to check if add credential");
        // Only the limit has the context; the other errors are about an existing user.
        let is_plain = |refusal: &Rejection| !matches!(refusal, Rejection::QuotaExceeded { .. });
        self.propose_in(&asked.call, AccessCommand::CreateUser(command), context, is_plain).await
    }

    /// Must run on the leader. Callers must send the old password unless they are super users.
    pub async fn update_credential(&self, asked: &CallContext<UpdateCredentialRequest>) -> Result<(), CallError> {
        let UpdateCredentialRequest { username, old_password, new_password, description, .. } = &asked.message;
        names::user_description(description.as_deref().unwrap_or_default())?;
        if new_password.is_empty() {
            if description.is_none() {
                return Err(Rejection::invalid("must update either password or description").into());
            }
            return self.update_user(asked, username, None, description.clone(), None).await;
        }
        let old = decoded(old_password, "decode old password failed")?;
        let new = decoded(new_password, "decode password failed")?;
        names::password(&new, &self.metastore.config().limits)?;
        let known = match self.is_super_user(&asked.call.principal) {
            true => None,
            false => match self.known_password(asked, username, old).await? {
                None => {
                    let detail = format!("old password not correct for {username}");
                    return self.refuse(&asked.call, Rejection::NotAuthenticated { detail }).await;
                }
                known => known,
            },
        };
        let password_hash = self.hasher.hash(new).await?;
        self.update_user(asked, username, Some(password_hash), description.clone(), known).await
    }

    /// Must run on the leader. Stores a hash from a proxy, which has already verified the old password.
    pub async fn update_hashed(&self, asked: &CallContext<CredentialInfo>) -> Result<(), CallError> {
        let CredentialInfo { username, encrypted_password, description, .. } = &asked.message;
        if encrypted_password.is_empty() && description.is_none() {
            let refusal = Rejection::invalid("credential update must change password or description");
            return Err(not_updated(refusal.into()));
        }
        let hash = match encrypted_password.is_empty() {
            true => None,
            false => Some(bcrypt_hash(encrypted_password)?.to_owned()),
        };
        self.update_user(asked, username, hash, description.clone(), None).await
    }

    async fn update_user<T>(
        &self,
        asked: &CallContext<T>,
        name: &str,
        password_hash: Option<String>,
        description: Option<String>,
        known: Option<u64>,
    ) -> Result<(), CallError> {
        let name = name.trim();
        if name.is_empty() {
            return Err(not_updated(Rejection::invalid("username is empty").into()));
        }
        let command = UpdateUser { name: name.to_owned(), password_hash, description, known };
        self.propose(&asked.call, AccessCommand::UpdateUser(command)).await.map_err(not_updated)
    }

    /// Without authorization, names are not verified and there are no super users.
    fn is_super_user(&self, principal: &str) -> bool {
        self.security.authorization_enabled && self.security.super_users.iter().any(|name| name == principal)
    }

    /// Returns the generation of the user's password if `old` matches it.
    async fn known_password<T>(
        &self,
        asked: &CallContext<T>,
        user: &str,
        old: Vec<u8>,
    ) -> Result<Option<u64>, CallError> {
        let found = {
            let view = self.metastore.view(&asked.call).await?;
            view.access().user(user)?
        };
        let hash = found.as_ref().map(|row| row.password_hash.as_str().into());
        let knows = self.hasher.verify(old, hash).await?;
        Ok(found.filter(|_| knows).map(|row| row.generation))
    }

    /// Must run on the leader. Deleting a missing user is a success, even if the name is invalid.
    pub async fn delete_credential(&self, asked: &CallContext<DeleteCredentialRequest>) -> Result<(), CallError> {
        let name = asked.message.username.trim();
        match name.len() {
            _ if name == ROOT => Err(Rejection::NotPermitted { detail: "root user cannot be deleted".into() }.into()),
            0 => {
                let refusal = Rejection::invalid("username is empty").within("failed to check if delete credential");
                Err(refusal.with_old_code(ErrorCode::DeleteCredentialFailure).into())
            }
            1..=limits::MAX_NAME_BYTES => {
                self.propose(&asked.call, AccessCommand::DropUser(DropUser { name: name.to_owned() })).await
            }
            _ => Ok(()),
        }
    }

    pub async fn list_users(
        &self,
        asked: &CallContext<ListCredUsersRequest>,
    ) -> Result<ListCredUsersResponse, CallError> {
        let read = |view: AccessView<'_>| Ok(all_users(view)?.into_iter().map(|(name, _)| name).collect());
        let usernames = self.read(&asked.call, read).await?;
        Ok(ListCredUsersResponse { status: Some(common::Status::default()), usernames })
    }

    /// Returns the password's hash to a proxy, which verifies passwords itself.
    pub async fn get_credential(
        &self,
        asked: &CallContext<GetCredentialRequest>,
    ) -> Result<GetCredentialResponse, CallError> {
        let username = asked.message.username.clone();
        let view = self.metastore.view(&asked.call).await?;
        let missing = || Rejection::invalid("user not found");
        let password = view.access().user(&username)?.ok_or_else(missing)?.password_hash;
        Ok(GetCredentialResponse { status: Some(common::Status::default()), username, password })
    }

    /// Returns one user or all. As in Milvus, a missing user gives an empty result.
    pub async fn select_user(&self, asked: &CallContext<SelectUserRequest>) -> Result<SelectUserResponse, CallError> {
        let SelectUserRequest { user, include_role_info, .. } = &asked.message;
        if let Some(UserEntity { name }) = user {
            self.known_names().user(name)?;
        }
        let (name, with_roles) = (user.as_ref().map(|user| user.name.clone()), *include_role_info);
        let read = move |view: AccessView<'_>| {
            let rows = match name {
                Some(name) => view.user(&name)?.into_iter().map(|row| (name.clone(), row)).collect(),
                None => all_users(view)?,
            };
            rows.into_iter().map(|(name, row)| user_result(view, name, row, with_roles)).collect()
        };
        let results = self.read(&asked.call, read).await?;
        Ok(SelectUserResponse { status: Some(common::Status::default()), results })
    }
}

/// Decodes a password of a request.
fn decoded(password: &str, context: &str) -> Result<Vec<u8>, Rejection> {
    password::decode_password(password).map_err(|detail| Rejection::Undecodable { detail }.within(context))
}

/// An error of RootCoord's part of an update. A changed password since the check is the client's error.
fn not_updated(error: CallError) -> CallError {
    match error {
        CallError::Committed(Rejection::NotAuthenticated { .. }) => error,
        error => {
            let in_context = |refusal: Rejection| refusal.within("failed to check if update credential");
            of_coordinator(error.map(in_context), ErrorCode::UpdateCredentialFailure)
        }
    }
}

fn user_result(
    view: AccessView<'_>,
    name: String,
    row: store::User,
    with_roles: bool,
) -> Result<UserResult, CallError> {
    let mut roles = Vec::new();
    if with_roles {
        for name in view.roles_of(&name)? {
            let description = view.role(&name)?.unwrap_or_default().description;
            roles.push(RoleEntity { name, description });
        }
    }
    Ok(UserResult { user: Some(UserEntity { name }), roles, description: row.description })
}

/// All users, ordered by name.
pub(super) fn all_users(view: AccessView<'_>) -> Result<Vec<(String, store::User)>, CallError> {
    let mut all: Vec<(String, store::User)> = Vec::new();
    loop {
        let page = view.users(all.last().map(|(name, _)| name), limits::LIST_PAGE)?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

/// Rejects anything but a bcrypt hash of an allowed cost. An invalid hash would lock the user out, and a hash of
/// excessive cost would block everyone's logins.
pub fn bcrypt_hash(hash: &str) -> Result<&str, Rejection> {
    match hash.parse::<bcrypt::HashParts>() {
        Ok(parts) if BCRYPT_COST.contains(&parts.get_cost()) => Ok(hash),
        Ok(parts) => {
            let (least, most) = BCRYPT_COST.into_inner();
            let detail = format!("a bcrypt hash of cost {}: it must be from {least} to {most}", parts.get_cost());
            Err(Rejection::invalid(detail))
        }
        Err(_) => Err(Rejection::invalid("the encrypted password is not a bcrypt hash")),
    }
}
