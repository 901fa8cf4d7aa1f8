//! Integration tests: clusters of real `roostd` processes on loopback, checks of the sources, and checks of the manual.
//! All tests are in one binary, so that the program is linked only once.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failing test should say where")]

mod access;
mod backup;
mod broadcast;
mod cli;
mod cli_history;
mod cli_outage;
mod cli_scripts;
mod cluster;
mod disk;
mod etcd_copy;
mod etcd_differential;
mod etcd_failover;
mod etcd_history;
mod etcd_members;
mod etcd_quorum;
mod etcd_watch_install;
mod etcdctl;
mod extensions;
mod forwarders;
mod http;
mod invariants;
mod join;
mod logs;
mod manual;
mod membership;
mod migration;
mod moved;
mod names;
mod patches;
mod problems;
mod promised;
mod quarantine;
mod recover;
mod redirect;
mod refusals;
mod rows;
mod sessions;
mod settings;
mod simulated_nodes;
mod snapshot;
mod storage_flags;
mod streaming;
mod test_script;
mod tidy;
mod tls;
mod tso;
mod upgrade;

use roost_test_support as support;
