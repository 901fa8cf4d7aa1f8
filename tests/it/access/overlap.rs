//! Tests of a password that is changed with an overlap, under the calls of a client that knows only the old one.

use std::cell::Cell;

use tonic::Code;

use super::tenant::{FIRST, Tenant, count};
use super::*;

const SECOND: &str = "ann:second password";

async fn outcome(address: &str, token: &str) -> Result<i32, Code> {
    count(address, token).await.map(|status| status.code)
}

impl Tenant {
    async fn rotate(&self, user: &str, password: &str, overlap: &str) -> CmdOutput {
        self.ctl(&format!("user password {user} --password-file {} --overlap {overlap}", self.password_file(password)))
            .await
    }

    /// Returns the outcome at each node, and then at the proxy.
    async fn outcomes(&self, token: &str) -> Vec<Result<i32, Code>> {
        let mut outcomes = Vec::new();
        for address in self.cluster.ids().into_iter().map(|id| self.address(id)).chain([self.proxy.clone()]) {
            outcomes.push(outcome(&address, token).await);
        }
        outcomes
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_fails_while_a_password_changes_and_the_old_one_ends_everywhere() {
    const REFUSED: Result<i32, Code> = Err(Code::Unauthenticated);
    let tenant = Tenant::start(3).await;
    let is_done = Cell::new(false);
    let client = async |id| {
        while !is_done.get() {
            assert_eq!(outcome(&tenant.address(id), FIRST).await, Ok(0));
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    };
    let change = async {
        tenant.rotate("ann", "second password", "1h").await.ok();
        is_done.set(true);
    };
    tokio::join!(client(1), client(2), client(3), change);
    assert_eq!(tenant.outcomes(SECOND).await, [Ok(0); 4]);
    assert_eq!(tenant.outcomes(FIRST).await, [Ok(0), Ok(0), Ok(0), REFUSED], "a proxy knows one password for a name");
    assert_eq!(tenant.outcomes("ann:third password").await, [REFUSED; 4]);
    assert_eq!(tenant.ctl("user overlaps").await.json()["overlaps"][0]["user"], "ann");
    assert!(tenant.rotate("ann", "third password", "1h").await.code != 0);

    let stand_in = "ann~previous:first password";
    tenant.ctl("role revoke clerk ann").await.ok();
    assert_eq!(outcome(&tenant.proxy, stand_in).await, Err(Code::PermissionDenied));
    tenant.ctl("role grant clerk ann").await.ok();
    assert_eq!(tenant.outcomes(stand_in).await, [REFUSED, REFUSED, REFUSED, Ok(0)]);
    tenant.ctl("user end-overlap ann").await.ok();
    for token in [FIRST, stand_in] {
        assert_eq!(tenant.outcomes(token).await, [REFUSED; 4]);
    }
    assert_eq!(tenant.outcomes(SECOND).await, [Ok(0); 4]);

    tenant.rotate("root", "another password", "10s").await.ok();
    assert_eq!(outcome(&tenant.address(1), "root:Milvus").await, Ok(0), "root needs no role");
    let has_ended = async || (outcome(&tenant.proxy, "root~previous:Milvus").await == REFUSED).then_some(());
    soon("the overlap runs out", has_ended).await;
    assert_eq!(tenant.outcomes("root:Milvus").await, [REFUSED; 4]);
    assert_eq!(tenant.ctl("user overlaps").await.json()["overlaps"], json!([]));
}
