//! Tests of the state machine: examples for each subject, comparisons with a model, and the stored bytes.

mod access;
mod alias;
mod broadcast;
mod collection;
mod creator;
mod damage;
mod data_coord_golden;
mod database;
mod entry;
mod golden;
mod index_and_load;
mod journal;
mod keyspace;
mod load_settings;
mod model;
mod model_test;
mod numbers;
mod partition;
mod pchannel;
mod row_layout;
mod segment;
mod serving;
mod session;
mod view;
mod worker;
