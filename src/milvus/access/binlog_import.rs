//! Who may import binlogs, the files of segments. Data nodes read any path with the cluster's keys, so such an import
//! can copy the rows of every backup in the bucket. It needs the privilege ImportBinlog.
//!
//! Only proxies take imports, and they do not tell the coordinator the user. So the node that forwards an import checks
//! the privilege, and adds a signed token to the options, which the proxy passes on. Without a token, all that is known
//! of the user is that it may import into the collection. Every such user must then have the privilege.

use std::io;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{KeyValuePair, ObjectPrivilege};
use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::state::View;
use roost_state_machine::state::access::{ANY, ObjectType, ROOT};

use super::RbacManager;
use super::policy::{Permission, RolePolicy, UserPolicy};
use super::privilege::Privilege;
use super::supported::IMPORT_BINLOG;

/// The option that marks the files as a backup.
pub const BACKUP: &str = "backup";
/// The option that marks the files as the deletes of a backup.
pub const L0_IMPORT: &str = "l0_import";
/// The option that carries the token. The audit log hides it because of its name.
pub const TOKEN: &str = "import_binlog_token";

/// The directories with rows, also in backups and exported snapshots. Storage V3 has plain Parquet files there.
const BINLOG_DIRS: [&str; 2] = ["insert_log", "delta_log"];
/// Proxies log the options. This is enough for an import that waits in a proxy's queue.
const TOKEN_LIFETIME_MS: u64 = 600_000;
const KDF_CONTEXT: &str = "roost 2027 token of a binlog import v1";

/// What an import reads.
#[derive(Clone, Debug)]
pub struct ImportSource<'a> {
    pub paths: Vec<&'a str>,
    pub options: &'a [KeyValuePair],
}

pub(super) fn permission() -> Permission<'static> {
    let privilege = Privilege::of(ObjectPrivilege::PrivilegeImportBinlog);
    Permission { object_type: ObjectType::Global, privilege, database: ANY, object: ANY }
}

/// Whether the path is in a directory of binlogs, in any spelling that a store accepts for it.
pub fn is_binlog_path(path: &str) -> bool {
    let is_binlog_dir = |name: &str| BINLOG_DIRS.iter().any(|dir| dir.eq_ignore_ascii_case(name));
    path.split(['/', '\\']).any(|name| is_binlog_dir(name.trim_end_matches(['.', ' '])))
}

impl<'a> ImportSource<'a> {
    pub fn new(request: &'a ImportRequestInternal) -> Self {
        let paths = request.files.iter().flat_map(|file| &file.paths).map(String::as_str).collect();
        ImportSource { paths, options: &request.options }
    }

    /// Whether the import needs ImportBinlog. Of a repeated option, every value counts.
    pub fn is_binlog(&self) -> bool {
        let is_flag = |option: &KeyValuePair| [BACKUP, L0_IMPORT].contains(&option.key.as_str());
        self.options.iter().any(|option| is_flag(option) && option.value.eq_ignore_ascii_case("true"))
            || self.paths.iter().any(|path| is_binlog_path(path))
    }

    /// Returns the option that allows these paths, or `None` while some node would refuse it as unknown.
    pub(super) fn token(&self, view: &View<'_>) -> io::Result<Option<KeyValuePair>> {
        if !view.rules()?.binlog_imports_have_tokens() {
            return Ok(None);
        }
        let expiry_ms = view.clock_ms()? + TOKEN_LIFETIME_MS;
        let option = |signature| KeyValuePair { key: TOKEN.to_owned(), value: format!("{expiry_ms}.{signature}") };
        Ok(self.sign(view, expiry_ms)?.map(option))
    }

    fn has_valid_token(&self, view: &View<'_>) -> io::Result<bool> {
        // The node's token comes after any that the client has sent.
        let token = self.options.iter().rfind(|option| option.key == TOKEN);
        let Some((expiry_ms, signature)) = token.and_then(|option| option.value.split_once('.')) else {
            return Ok(false);
        };
        let (Ok(expiry_ms), Ok(signature)) = (expiry_ms.parse(), signature.parse()) else { return Ok(false) };
        // Hashes are compared in constant time.
        Ok(self.sign(view, expiry_ms)? == Some(signature) && view.clock_ms()? < expiry_ms)
    }

    /// The key comes from root's salted password hash: all nodes have it, and whoever can read it acts as root anyway.
    fn sign(&self, view: &View<'_>, expiry_ms: u64) -> io::Result<Option<blake3::Hash>> {
        let Some(root) = view.access().user(ROOT)? else { return Ok(None) };
        let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key(KDF_CONTEXT, root.password_hash.as_bytes()));
        hasher.update(&expiry_ms.to_be_bytes());
        for path in &self.paths {
            hasher.update(&(path.len() as u64).to_be_bytes()).update(path.as_bytes());
        }
        Ok(Some(hasher.finalize()))
    }
}

impl RbacManager {
    /// Fails if a proxy's import needs ImportBinlog, and may come from a user who lacks it.
    pub async fn check_import(&self, call: &Call, request: &ImportRequestInternal) -> Result<(), CallError> {
        let source = ImportSource::new(request);
        if !self.security.authorization_enabled || !source.is_binlog() {
            return Ok(());
        }
        let view = self.metastore.view(call).await?;
        if !view.rules()?.binlog_imports_have_tokens() || source.has_valid_token(&view)? {
            return Ok(());
        }
        let stored_name = view.collection_by_id(request.collection_id)?.map(|row| row.name);
        let names = Vec::from_iter(stored_name.iter().chain([&request.collection_name]).map(String::as_str));
        let policy = self.policy.current()?;
        let public = policy.public();
        let is_exempt = |name: &str| name == ROOT && !self.security.root_should_bind_role;
        // A user that only a proxy's plugin knows has the role `public`.
        let stranger = UserPolicy::new("".into(), 0, Vec::new());
        let users = policy.users().filter(|(name, _)| !is_exempt(name)).map(|(_, user)| user);
        let mut lacking =
            users.chain([&stranger]).filter(|user| !user.is_permitted(public, &permission(), &mut |_| false));
        if lacking
            .any(|user| user.roles.iter().map(AsRef::as_ref).chain([public]).any(|role| self.may_import(role, &names)))
        {
            let detail = format!(
                "this import needs the privilege {IMPORT_BINLOG}, which not every importer of the collection has, and \
                 a proxy does not name the user: send it to Roost's client port"
            );
            return Err(Rejection::NotPermitted { detail }.into());
        }
        Ok(())
    }

    /// Whether a proxy lets the role import into a collection with one of these names. All databases count, because a
    /// 2.6 proxy checks the connection's database instead of the request's. Proxies have no grants with conditions.
    fn may_import(&self, role: &RolePolicy, names: &[&str]) -> bool {
        let privilege = Privilege::of(ObjectPrivilege::PrivilegeImport);
        let allows = |database: &str, object: &str| {
            role.allows(&Permission { object_type: ObjectType::Collection, privilege, database, object }, &mut |_| {
                false
            })
        };
        let allows_name = |database: &str, name: &str| {
            allows(database, name)
                || self.policy.resolve_alias(database, name).is_some_and(|target| allows(database, &target))
        };
        role.databases().iter().any(|database| names.iter().any(|name| allows_name(database, name)))
    }
}
