//! Small utilities that the store, the network and the services share.

pub mod buffers;
pub mod plain_text;
pub mod runner;
pub mod timing;
