//! Tests what scripts rely on in `roostctl`: the codes of errors, and an onboarding that can be repeated.

use serde_json::Value;

use crate::support::{Cluster, CmdOutput, ctl};

/// Runs a line at one node, in the folder with the files of the test.
async fn run_at(cluster: &Cluster, node: u64, line: &str) -> CmdOutput {
    let mut command = ctl::command(&[cluster.addrs(node).internal], &["--yes", "--json"]);
    command.args(line.split(' ')).current_dir(cluster.home());
    CmdOutput::new(command.output().await.unwrap())
}

fn write_passwords(cluster: &Cluster) {
    for name in ["first", "second"] {
        std::fs::write(cluster.home().join(name), format!("the {name} password")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_is_an_object_with_the_code_of_its_cause() {
    let mut cluster = Cluster::start(3).await;
    write_passwords(&cluster);
    cluster.client(1).create("books").await.unwrap();
    // A follower passes the cause of the leader's answer on.
    let follower = cluster.followers().await[0];
    let run = async |line: &str| run_at(&cluster, follower, line).await;
    let creations = ["db create shop", "role create clerk", "user create ann --password-file first"];
    for line in creations {
        run(line).await.ok();
        assert_eq!(run(line).await.error()["code"], "already_exists", "{line}");
    }
    run("index create books vector --type FLAT --metric L2").await.ok();
    for (code, lines) in [
        ("already_exists", "index create books vector --type HNSW --metric L2; alias create books --collection books"),
        ("not_found", "db describe none; db alter none --set a=b; collection describe none; collection list --db none"),
        ("not_found", "collection alter none --set a=b; partition list none; alias describe none; load start none"),
        ("not_found", "user describe none; user limit none; user password none --password-file first"),
        ("not_found", "role describe none; role drop none; role grant none ann; role grant clerk none"),
        ("not_found", "grant add none Search; grant condition clerk Search true; operator remove none"),
        ("not_found", "index show books none; index create none vector; import-job show 7; import-job wait 7"),
        ("not_found", "segment show 7; task cancel 7; compaction show 7; gc show 7; broadcast show 7"),
        ("not_found", "import-job start none a.json; import-job start books a.json --partition none"),
        ("invalid_argument", "db create 1st; role create 1st; grant add clerk Sing"),
        ("failed_precondition", "collection alter books --set a=b --if-revision 999999; load move books --from 1"),
        ("usage", "db create; db list --colour; import-job start books a.txt; load start books --wait-timeout 1s"),
    ] {
        for line in lines.split("; ") {
            let error = run(line).await.error();
            assert_eq!(error["code"], code, "{line}: {error}");
        }
    }
    let late = ctl::run(&[], &["db", "list", "--colour", "-o", "JSON"]).await;
    assert_eq!(late.error()["code"], "usage", "the option counts also after the mistake");

    let warned = run("db alter shop --set database.idle_release.second=600").await.ok();
    let warning: Value = serde_json::from_str(&warned.stderr).unwrap();
    assert!(warning["warning"].as_str().unwrap().contains("no such property"), "{warning}");
    assert_eq!(run("db alter shop --set database.idle_release.seconds=600").await.ok().stderr, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_password_is_told_from_a_missing_right() {
    let cluster = Cluster::start(1).await;
    write_passwords(&cluster);
    let add = "operator add vera --role viewer --password-file first";
    run_at(&cluster, 1, add).await.ok();
    assert_eq!(run_at(&cluster, 1, add).await.error()["code"], "already_exists");
    for (file, code) in [("first", "permission_denied"), ("second", "unauthenticated")] {
        let line = format!("--operator vera --operator-password-file {file} db create shop");
        assert_eq!(run_at(&cluster, 1, &line).await.error()["code"], code);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_onboarding_can_be_repeated_after_any_step() {
    let cluster = Cluster::start_with(1, vec![("ROOST_LIMITS_MAX_ROLES", "3".to_owned())]).await;
    write_passwords(&cluster);
    let run = async |line: &str| run_at(&cluster, 1, line).await;
    let steps = [
        "db create shop --if-not-exists --property database.diskQuota.mb=2GiB",
        "user create ann --if-not-exists --password-file first",
        "role create clerk --if-not-exists --description sells",
        "grant add clerk CollectionReadWrite --database shop",
        "role grant clerk ann",
    ];
    for last in 0..steps.len() {
        for (step, line) in steps.iter().enumerate().take(last + 1) {
            let done = run(line).await.json()["done"].take();
            if line.contains("create") {
                assert_eq!(done, if step == last { "created" } else { "existed" }, "{line}");
            }
        }
    }
    for line in steps {
        run(line).await.ok();
    }
    assert_eq!(run("user describe ann").await.json()["users"][0]["roles"][0], "clerk");
    assert_eq!(run("grant list --role clerk").await.json()["grants"].as_array().unwrap().len(), 1);

    for (line, code, text) in [
        ("db create shop --property database.diskQuota.mb=1", "already_exists", "value of database.diskQuota.mb"),
        ("user create ann --password-file second", "already_exists", "another password"),
        ("role create clerk --description buys", "already_exists", "another description"),
        ("role create more", "limit_exceeded", "limits.max_roles is 3"),
    ] {
        let error = run(&format!("{line} --if-not-exists")).await.error();
        assert!(error["code"] == code && error["message"].as_str().unwrap().contains(text), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collections_are_listed_across_databases() {
    let cluster = Cluster::start(1).await;
    cluster.client(1).create("docs").await.unwrap();
    let described = run_at(&cluster, 1, "collection describe docs").await.ok();
    std::fs::write(cluster.home().join("docs.json"), described.stdout).unwrap();
    run_at(&cluster, 1, "db create shop").await.ok();
    run_at(&cluster, 1, "collection create docs --db shop --schema docs.json").await.ok();
    let listed = run_at(&cluster, 1, "collection list --all-databases").await.json();
    let databases: Vec<&Value> = listed["collections"].as_array().unwrap().iter().map(|row| &row["database"]).collect();
    assert_eq!(databases, ["default", "shop"]);
    let table = cluster.ctl(&["collection", "list", "-A"]).await.ok().stdout;
    assert!(table.contains("\ndefault.docs ") && table.contains("\nshop.docs "), "{table}");
}
