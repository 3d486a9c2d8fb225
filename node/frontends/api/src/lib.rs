//! The local API, through which the command line and other local programs talk to the daemon.
//!
//! It is HTTP/1.1 over a local socket that by default only its owner can open. Every [command](crate::commands) is
//! `POST /v<protocol number>/<command>` with a small JSON body. The response is a stream of JSON lines
//! ([`wire::ApiEvent`]) that finishes with `end` or `error`, so that truncation is detected. `cat` responds in
//! [`frames`] for the same reason. Dropping the connection cancels the command.
//!
//! [`socket`] locates and binds the socket, [`server`] serves it, and [`client`] sends requests.

pub mod client;
pub mod commands;
pub mod encoding;
pub mod frames;
pub mod http;
pub mod log_buffer;
pub mod request_tracing;
pub mod routes;
pub mod server;
pub mod socket;
pub mod upgrade;
pub mod wire;

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod tests;
