//! Behaviour of the whole node, one file a behaviour, in one binary: real processes, containers, kubectl.

mod cluster {
    pub mod adoption;
    #[cfg(test)]
    pub mod allocator;
    pub mod apply;
    pub mod bad_input;
    pub mod command_line;
    #[cfg(test)]
    pub mod compose;
    #[cfg(test)]
    pub mod daily_tasks;
    #[cfg(test)]
    pub mod deep_input;
    pub mod definitions;
    pub mod down;
    pub mod events;
    pub mod first_start;
    pub mod informers;
    pub mod install_script;
    pub mod kube_client;
    pub mod kubectl;
    pub mod lifecycle;
    pub mod neighbours;
    pub mod node;
    pub mod pods;
    pub mod python;
    pub mod quick_build;
    #[cfg(test)]
    pub mod reserved_keys;
    #[cfg(test)]
    pub mod sandbox;
    pub mod scheduling;
    pub mod storage_migration;
    pub mod tutorial;
    #[cfg(test)]
    pub mod undo;
    pub mod users;
    pub mod volume_drivers;
    #[cfg(test)]
    pub mod why;
}

#[cfg(test)]
mod disks;
mod edge_process;
mod margin;
mod mesh;
mod network;
pub mod runtime_contract;
mod wait;
