//! One implementation of `LockClient` per file.

pub mod baseline;
pub mod baton;
#[cfg(feature = "servers")]
pub mod etcd;
pub mod leaselock;
pub mod naive;
#[cfg(feature = "servers")]
pub mod postgres;
#[cfg(feature = "servers")]
pub mod redis;
#[cfg(feature = "servers")]
pub mod redlock;
#[cfg(feature = "servers")]
pub mod zookeeper;
