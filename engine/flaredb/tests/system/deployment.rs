//! Runs nodes as operators deploy them, and moves data in and out.

mod backup_users;
mod backups;
mod certificates;
mod data;
mod host;
mod security;
mod settings;
mod strangers;

use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::ports;
use test_support::process::Process;
use test_support::resp::{Reply, ask, connect};
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::node::PROGRAM;
use crate::support::site::{Site, flaredb, flaredb_in, run, shows};
use crate::support::tools;
