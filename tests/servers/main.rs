//! The library on real servers. Each test starts its own, on free loopback ports.

mod address_map;
mod addresses;
mod bad_replies;
mod behaviour;
mod blocking;
mod calendar;
mod cluster;
mod data_loss;
mod discovery;
mod interop;
mod listing;
mod long_keys;
mod one_server;
mod own_process;
mod partitions;
mod plain;
mod planned;
mod sentinel;
mod service;
mod stores;
mod testbed;
mod threads;
mod through_fred;
mod tls;
mod transport;
mod two_holders;
