//! The RPCs that manage users and their passwords.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{self, BCRYPT_COST_RANGE};
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::internal::CredentialInfo;
use roost_state_machine::pb::milvus::{
    CreateCredentialRequest, DeleteCredentialRequest, ListCredUsersRequest, ListCredUsersResponse, RoleEntity,
    SelectUserRequest, SelectUserResponse, UpdateCredentialRequest, UserEntity, UserResult,
};
use roost_state_machine::pb::rootcoord::{GetCredentialRequest, GetCredentialResponse};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::access::{AccessView, CreateUser, DropUser, ROOT, STAND_IN_SUFFIX, UpdateUser};

use super::overlap::has_run_out;
use super::{ErrorContext, RbacManager, names, password, root, with_legacy_code};

impl RbacManager {
    /// Must run on the leader. The password arrives as base64; only its bcrypt hash is stored.
    pub async fn create_credential(&self, request: &CallContext<CreateCredentialRequest>) -> Result<(), CallError> {
        let CreateCredentialRequest { username, password, description, .. } = &request.message;
        let username = username.trim();
        names::validate_user(username, &self.metastore.config().limits)?;
        let description = description.clone().unwrap_or_default();
        names::validate_user_description(&description)?;
        let plaintext = decode_password(password, "decode password fail")?;
        names::validate_password(&plaintext, &self.metastore.config().limits)?;
        let password_hash = self.hasher.hash(plaintext).await?;
        self.create_user(request, username, password_hash, description).await
    }

    /// Must run on the leader. Creates a user whose password a proxy has already hashed.
    pub async fn create_hashed(&self, request: &CallContext<CredentialInfo>) -> Result<(), CallError> {
        let CredentialInfo { username, encrypted_password, description, .. } = &request.message;
        let username = username.trim();
        names::validate_user(username, &self.metastore.config().limits)?;
        validate_bcrypt_hash(encrypted_password)?;
        let description = description.clone().unwrap_or_default();
        self.create_user(request, username, encrypted_password.clone(), description).await
    }

    async fn create_user<T>(
        &self,
        request: &CallContext<T>,
        name: &str,
        password_hash: String,
        description: String,
    ) -> Result<(), CallError> {
        let max_users = self.metastore.config().limits.max_users;
        let command = CreateUser { name: name.to_owned(), password_hash, description, max_users };
        let context =
            ErrorContext { code: ErrorCode::CreateCredentialFailure, prefix: "failed to check if add credential" };
        // Only the user limit error gets the context; the other errors report an existing user.
        let omit_context = |error: &Rejection| !matches!(error, Rejection::QuotaExceeded { .. });
        self.propose_with_context(&request.call, command, context, omit_context).await
    }

    /// Must run on the leader. Callers must send the old password unless they are super users.
    pub async fn update_credential(&self, request: &CallContext<UpdateCredentialRequest>) -> Result<(), CallError> {
        let UpdateCredentialRequest { username, old_password, new_password, description, .. } = &request.message;
        names::validate_user_description(description.as_deref().unwrap_or_default())?;
        if new_password.is_empty() {
            if description.is_none() {
                return Err(Rejection::invalid("must update either password or description").into());
            }
            return self.update_user(request, username, None, description.clone(), None).await;
        }
        let old = decode_password(old_password, "decode old password failed")?;
        let new = decode_password(new_password, "decode password failed")?;
        names::validate_password(&new, &self.metastore.config().limits)?;
        let generation = if self.is_super_user(&request.call.principal) {
            None
        } else {
            match self.verify_old_password(request, username, old).await? {
                None => {
                    let detail = format!("old password not correct for {username}");
                    return self.reject(&request.call, Rejection::NotAuthenticated { detail }).await;
                }
                generation => generation,
            }
        };
        let password_hash = self.hasher.hash(new).await?;
        self.update_user(request, username, Some(password_hash), description.clone(), generation).await
    }

    /// Must run on the leader. Stores a hash from a proxy, which has already verified the old password.
    pub async fn update_hashed(&self, request: &CallContext<CredentialInfo>) -> Result<(), CallError> {
        let CredentialInfo { username, encrypted_password, description, .. } = &request.message;
        if encrypted_password.is_empty() && description.is_none() {
            let error = Rejection::invalid("credential update must change password or description");
            return Err(update_error(error.into()));
        }
        let hash = if encrypted_password.is_empty() {
            None
        } else {
            Some(validate_bcrypt_hash(encrypted_password)?.to_owned())
        };
        self.update_user(request, username, hash, description.clone(), None).await
    }

    async fn update_user<T>(
        &self,
        request: &CallContext<T>,
        name: &str,
        password_hash: Option<String>,
        description: Option<String>,
        generation: Option<u64>,
    ) -> Result<(), CallError> {
        let name = name.trim();
        if name.is_empty() {
            return Err(update_error(Rejection::invalid("username is empty").into()));
        }
        if let Some(hash) = &password_hash {
            self.check_not_published(name, hash).await?;
        }
        let command = UpdateUser { name: name.to_owned(), password_hash, description, verified_generation: generation };
        self.propose(&request.call, command).await.map_err(update_error)
    }

    pub(super) async fn check_not_published(&self, user: &str, hash: &str) -> Result<(), CallError> {
        if user == ROOT && self.security.refuses_published_password && root::is_published(&self.hasher, hash).await? {
            return Err(update_error(Rejection::invalid(root::PUBLISHED_PASSWORD_REFUSED).into()));
        }
        Ok(())
    }

    /// Without authorization, names are not verified and there are no super users.
    fn is_super_user(&self, principal: &str) -> bool {
        self.security.authorization_enabled && self.security.super_users.iter().any(|name| name == principal)
    }

    /// Returns the password's generation (version number) if `old` matches, so that apply detects a concurrent change.
    async fn verify_old_password<T>(
        &self,
        request: &CallContext<T>,
        user: &str,
        old: Vec<u8>,
    ) -> Result<Option<u64>, CallError> {
        let user_row = {
            let view = self.metastore.view(&request.call).await?;
            view.access().user(user)?
        };
        let hash = user_row.as_ref().map(|row| row.password_hash.as_str().into());
        let matches = self.hasher.verify(old, hash).await?;
        Ok(user_row.filter(|_| matches).map(|row| row.generation))
    }

    /// Must run on the leader. Deleting a missing user is a success, even if the name is invalid.
    pub async fn delete_credential(&self, request: &CallContext<DeleteCredentialRequest>) -> Result<(), CallError> {
        let name = request.message.username.trim();
        match name.len() {
            _ if name == ROOT => Err(Rejection::NotPermitted { detail: "root user cannot be deleted".into() }.into()),
            0 => {
                let error = Rejection::invalid("username is empty").context("failed to check if delete credential");
                Err(error.with_legacy_code(ErrorCode::DeleteCredentialFailure).into())
            }
            1..=limits::MAX_NAME_BYTES => self.propose(&request.call, DropUser { name: name.to_owned() }).await,
            _ => Ok(()),
        }
    }

    pub async fn list_users(
        &self,
        request: &CallContext<ListCredUsersRequest>,
    ) -> Result<ListCredUsersResponse, CallError> {
        let read = |view: AccessView<'_>| Ok(view.users(None, usize::MAX)?.into_iter().map(|(name, _)| name).collect());
        let usernames = self.read(&request.call, read).await?;
        Ok(ListCredUsersResponse { status: Some(common::Status::default()), usernames })
    }

    /// Returns the password's hash to a proxy, which verifies passwords itself.
    pub async fn get_credential(
        &self,
        request: &CallContext<GetCredentialRequest>,
    ) -> Result<GetCredentialResponse, CallError> {
        let username = request.message.username.clone();
        let view = self.metastore.view(&request.call).await?;
        let missing = || Rejection::invalid("user not found");
        let password = match username.strip_suffix(STAND_IN_SUFFIX) {
            Some(user) => {
                view.access()
                    .previous_password(user)?
                    .filter(|row| !has_run_out(row))
                    .ok_or_else(missing)?
                    .password_hash
            }
            None => view.access().user(&username)?.ok_or_else(missing)?.password_hash,
        };
        Ok(GetCredentialResponse { status: Some(common::Status::default()), username, password })
    }

    /// Returns one user or all. As in Milvus, a missing user gives an empty result.
    pub async fn select_user(&self, request: &CallContext<SelectUserRequest>) -> Result<SelectUserResponse, CallError> {
        let SelectUserRequest { user, include_role_info, .. } = &request.message;
        if let Some(UserEntity { name }) = user {
            self.name_validator().check_user(name)?;
        }
        let name = user.as_ref().map(|user| user.name.clone());
        let with_roles = *include_role_info;
        let read = move |view: AccessView<'_>| {
            let rows = match name {
                Some(name) => view.user(&name)?.into_iter().map(|row| (name.clone(), row)).collect(),
                None => view.users(None, usize::MAX)?,
            };
            rows.into_iter().map(|(name, row)| user_result(view, name, row, with_roles)).collect()
        };
        let results = self.read(&request.call, read).await?;
        Ok(SelectUserResponse { status: Some(common::Status::default()), results })
    }
}

fn decode_password(password: &str, context: &str) -> Result<Vec<u8>, Rejection> {
    password::decode_password(password).map_err(|detail| Rejection::Undecodable { detail }.context(context))
}

/// Wraps an update error as RootCoord does. The authentication error after a concurrent password change is not wrapped.
fn update_error(error: CallError) -> CallError {
    match error {
        CallError::Committed(Rejection::NotAuthenticated { .. }) => error,
        error => {
            let add_context = |error: Rejection| error.context("failed to check if update credential");
            with_legacy_code(error.map(add_context), ErrorCode::UpdateCredentialFailure)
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
        for name in view.user_roles(&name)? {
            let description = view.role(&name)?.unwrap_or_default().description;
            roles.push(RoleEntity { name, description });
        }
    }
    Ok(UserResult { user: Some(UserEntity { name }), roles, description: row.description })
}

/// Rejects anything but a bcrypt hash of an allowed cost. An invalid hash would lock the user out, and a hash of
/// excessive cost would block everyone's logins.
pub fn validate_bcrypt_hash(hash: &str) -> Result<&str, Rejection> {
    match hash.parse::<bcrypt::HashParts>() {
        Ok(parts) if BCRYPT_COST_RANGE.contains(&parts.get_cost()) => Ok(hash),
        Ok(parts) => {
            let (min, max) = BCRYPT_COST_RANGE.into_inner();
            let detail = format!("a bcrypt hash of cost {}: it must be from {min} to {max}", parts.get_cost());
            Err(Rejection::invalid(detail))
        }
        Err(_) => Err(Rejection::invalid("the encrypted password is not a bcrypt hash")),
    }
}
