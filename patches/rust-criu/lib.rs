//! Replaces the `rust-criu` crate, which libcontainer requires for checkpoints and has no feature for.
//!
//! Shoal never checkpoints a container, and the real crate compiles a second protobuf library and its code generator.
//! This crate declares the items that libcontainer names. [`Criu::new`] fails, so no other method can be called.

use std::fmt;
use std::os::fd::RawFd;

/// The error of [`Criu::new`].
#[derive(Debug)]
pub struct Unsupported;

impl fmt::Display for Unsupported {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("this build does not support checkpoints")
    }
}

/// How CRIU treats cgroups. It has no values.
#[derive(Clone)]
pub enum CgMode {}

/// A CRIU client. It has no values.
pub enum Criu {}

macro_rules! setters {
    ($($name:ident($($argument:ty),*)),* $(,)?) => {
        $(pub fn $name(&mut self, $(_: $argument),*) { match *self {} })*
    };
}

impl Criu {
    pub fn new() -> Result<Self, Unsupported> {
        Err(Unsupported)
    }

    pub fn get_criu_version(&mut self) -> Result<u32, Unsupported> {
        match *self {}
    }

    pub fn dump(&mut self) -> Result<(), Unsupported> {
        match *self {}
    }

    setters! {
        add_external(String),
        cgroups_mode(CgMode),
        set_ext_unix_sk(bool),
        set_external_mount(String, String),
        set_file_locks(bool),
        set_images_dir_fd(RawFd),
        set_leave_running(bool),
        set_link_remap(bool),
        set_log_file(String),
        set_log_level(i32),
        set_manage_cgroups(bool),
        set_orphan_pts_master(bool),
        set_pid(i32),
        set_root(String),
        set_shell_job(bool),
        set_tcp_established(bool),
        set_work_dir_fd(RawFd),
    }
}

/// Its result is passed only to a [`Criu`].
pub fn criu_ns_to_key(name: &str) -> String {
    name.to_owned()
}
