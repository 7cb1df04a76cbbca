//! Values that every layer speaks: ids, keys, revisions, selectors, quantities, time, address ranges. Pure; imports nothing above.

pub mod age;
pub mod authority;
pub mod backoff;
pub mod cidr;
pub mod diagnosis;
pub mod dns_config;
pub mod explain;
pub mod id;
pub mod inline;
pub mod intern;
pub mod ip_family;
pub mod json_text;
pub mod key;
pub mod message_pack;
pub mod pointer;
pub mod quantity;
pub mod resource_name;
pub mod selector;
pub mod sort;
pub mod text;
pub mod time;
pub mod version;
pub mod well_known;

pub use backoff::Backoff;
pub use cidr::Cidr;
pub use id::{Epoch, NodeId, Revision, Uid};
pub use intern::intern;
pub use ip_family::{IpFamily, IpRanges};
pub use key::{ObjectKey, ResourceId, Scope};
pub use quantity::Quantity;
pub use resource_name::ResourceName;
pub use shoal_derive::ThreadSafe;
pub use sort::{CollectTree, SharedSort};
pub use time::Timestamp;
