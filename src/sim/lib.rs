//! The whole cluster in one deterministic thread: a seed decides workload and faults, then faults stop and all converges.
//!
//! Rooms: `run` lives, crashes and judgement; `life` one life of the node; `home` the machine that outlives it;
//! `holdings` what that has of pods; `clock` its time; `client`, `workload`, `watcher` the users; `history` what happened, as data; `judge` how things
//! stand at the end; `trace` every step; `reached` what a run met; `stall` ends runs that do not go on; `mesh` a scenario of its own: many nodes' meshes on a simulated network; `cluster` another: their replicated stores; `nodes` whole nodes on these; `storage` claims and volumes on those; `outages` scripted outages of those; `controllers` every kind of workload on a node that crashes; `devices` ResourceClaims on such a node; `mutants` planted faults; `invariants` (one file each).

pub mod autoscaling;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod controllers;
pub mod devices;
pub mod encryption;
pub mod gossip;
pub mod history;
pub mod holdings;
pub mod home;
pub mod invariants;
pub mod judge;
pub mod life;
pub mod mesh;
pub mod nodes;
pub mod outages;
pub mod pushed_images;
pub mod quiet;
pub mod reached;
pub mod run;
pub mod stall;
pub mod storage;
pub mod trace;
pub mod undo;
pub mod upgrade;
pub mod volume_move;
pub mod watcher;
pub mod workload;
